//! Calls a fleet with a join or link token, through any of its DERP ports.

use std::io::{self, BufRead, IsTerminal, Read};
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow};
use causeway_client::{Endpoint, token};
use causeway_proto::derpmap::NodeAddress;
use causeway_proto::text::decode;
use causeway_proto::tunnel::ticket::{Kind, TICKET_LEN_MAX, Ticket};
use causeway_rpc::v1::NodeRecord;
use causeway_rpc::wire::tokens::{Answer, Approval, GetMap, Host, MapReport, Request, Use, request};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use prost::Message;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use zeroize::Zeroizing;

use super::retry::{Refusal, until_applied};
use crate::base::failure::Failure;
use crate::base::output::note;
use crate::base::text;

/// The environment variable that holds the link token for `causeway derpmap sync`.
pub(crate) const LINK_TOKEN_VARIABLE: &str = "CAUSEWAY_LINK_TOKEN";
/// The environment variable that is set when `causeway link` runs in Headscale's container. It then counts as being on the same
/// server as the other containers there.
pub(crate) const IN_CONTAINER_VARIABLE: &str = "CAUSEWAY_LINK_IN_CONTAINER";
const INPUT_LEN_MAX: usize = 4 * TICKET_LEN_MAX;
/// How long a relay may take before the next one is dialled too.
const HEAD_START: Duration = Duration::from_secs(1);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(6);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(45);
/// How many failed relays an error lists.
const FAILURES_SHOWN: usize = 4;

pub(crate) struct TokenClient {
    pub(crate) ticket: Ticket,
    /// The relays in the most recent DERP map. They remain usable after the relays listed in the token are gone.
    learned: watch::Sender<Vec<Endpoint>>,
}

/// The error of a request that no relay answered successfully.
struct Unanswered {
    failure: Failure,
    /// The relays' reasons, if each one that received the request said that it was not applied.
    not_applied: Option<String>,
}

impl Refusal for Unanswered {
    fn not_applied_because(&self) -> Option<&str> {
        self.not_applied.as_deref()
    }
}

impl TokenClient {
    /// Parses a token, or reads it: `@FILE` from that file, and `-` from standard input, with a prompt on a terminal.
    pub(crate) fn new(kind: Kind, typed: &str) -> Result<Self, Failure> {
        let ticket = if let Some(file) = typed.strip_prefix('@') {
            read_file(kind, Path::new(file))?
        } else if typed == "-" {
            ask(kind)?
        } else {
            parse(kind, typed)?
        };
        Ok(Self { ticket, learned: watch::Sender::default() })
    }

    pub(crate) fn learn(&self, relays: impl Iterator<Item = Endpoint>) {
        self.learned.send_replace(relays.collect());
    }

    /// The relays to try, in order. IPv4 comes first, because a joining machine is published at the address from which it
    /// connects.
    fn relays(&self) -> Vec<Endpoint> {
        let mut relays = self.learned.borrow().clone();
        // Also try each relay by its DNS name, in case its address has changed.
        let has_address =
            |relay: &&Endpoint| matches!(relay.ipv4, NodeAddress::Fixed(_)) || matches!(relay.ipv6, NodeAddress::Fixed(_));
        let named = relays.iter().filter(has_address).filter(|relay| relay.host_name.parse::<IpAddr>().is_err());
        let by_name: Vec<Endpoint> =
            named.map(|relay| Endpoint { ipv4: NodeAddress::Dns, ipv6: NodeAddress::Dns, ..relay.clone() }).collect();
        relays.extend(by_name);
        for relay in self.ticket.address().places().iter().filter_map(|place| Endpoint::new(&place.to_string()).ok()) {
            if relays.iter().all(|known| (&known.host_name, known.port) != (&relay.host_name, relay.port)) {
                let is_name = relay.host_name.parse::<IpAddr>().is_err();
                relays.extend(is_name.then(|| Endpoint { ipv6: NodeAddress::Disabled, ..relay.clone() }));
                relays.push(relay);
            }
        }
        relays
    }

    /// Whether this token's fleet also accepts the token `other`. A relay must first prove that it knows the secret of `other`.
    #[cfg(target_os = "linux")]
    pub(crate) async fn accepts(&self, other: &Ticket) -> bool {
        let relays = self.relays();
        let mut dialled = FuturesUnordered::new();
        for relay in &relays {
            dialled.push(within(CONNECT_TIMEOUT, token::connect(relay, other.secret())));
        }
        while let Some(session) = dialled.next().await {
            if session.is_ok() {
                return true;
            }
        }
        false
    }

    pub(crate) async fn get_map(&self, report: Option<MapReport>) -> Result<Answer, Failure> {
        self.call(|| request::Kind::GetMap(GetMap { report: report.clone(), host: local_host() })).await
    }

    /// Lets the fleet admit the running node `record`, or unless `redeem` is set, checks that this token could. Returns the
    /// fleet's ID.
    pub(crate) async fn approve(&self, record: &NodeRecord, redeem: bool, timeout: Duration) -> Result<String, Failure> {
        let host = record.relay.as_ref().map(|relay| relay.host_name.clone()).unwrap_or_default();
        let wanted = Use { node_id: record.node_id, node: record.name.clone(), host, ..Use::default() };
        let answer = self.write(timeout, || request::Kind::Approve(Approval { wanted: Some(wanted.clone()), redeem })).await?;
        let fleet_id = answer.offer.map(|offer| offer.fleet_id).filter(|id| self.ticket.is_of_fleet(id));
        Ok(fleet_id.context("the answer is from another fleet than the token")?)
    }

    /// Sends a request to one relay after another, until one answers for the fleet. Calls `request` once for each attempt.
    pub(crate) async fn call(&self, request: impl Fn() -> request::Kind) -> Result<Answer, Failure> {
        self.ask_relays(request).await.map_err(|unanswered| unanswered.failure)
    }

    /// As [`Self::call`], for a change. It is repeated for `timeout` while the fleet says that it was not applied.
    pub(crate) async fn write(&self, timeout: Duration, request: impl Fn() -> request::Kind) -> Result<Answer, Failure> {
        until_applied(timeout, || self.ask_relays(&request)).await.map_err(|unanswered| unanswered.failure)
    }

    async fn ask_relays(&self, request: impl Fn() -> request::Kind) -> Result<Answer, Unanswered> {
        let relays = self.relays();
        let dial = async |(turn, relay)| {
            sleep(HEAD_START * turn).await;
            (relay, within(CONNECT_TIMEOUT, token::connect(relay, self.ticket.secret())).await)
        };
        let mut dialled: FuturesUnordered<_> = (0_u32..).zip(&relays).map(dial).collect();
        let (mut failures, mut is_unknown, mut is_known) = (Vec::new(), false, false);
        let mut is_not_applied = true;
        while let Some((relay, session)) = dialled.next().await {
            let is_sent = session.is_ok();
            is_known |= is_sent;
            let exchange = async {
                let mut session = session?;
                session.send(&Request { kind: Some(request()) }.encode_to_vec()).await?;
                Ok(Answer::decode(&session.receive().await?[..])?)
            };
            let answer = within(ANSWER_TIMEOUT, exchange).await;
            is_not_applied &= !is_sent || answer.as_ref().is_ok_and(|answer| answer.not_applied);
            let why = match answer {
                Ok(answer) if answer.error.is_empty() => return Ok(answer),
                Ok(answer) if answer.try_another => answer.error,
                Ok(answer) => return Err(Unanswered { failure: anyhow!(answer.error).into(), not_applied: None }),
                Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                    format!("{error}, so it runs an older release, or its proxy does not pass WebSockets below /derp")
                }
                Err(error) => {
                    is_unknown |= error.kind() == io::ErrorKind::PermissionDenied;
                    error.to_string()
                }
            };
            failures.push(format!("{relay}: {why}"));
        }
        failures.sort();
        failures.dedup();
        let failures = failures[..failures.len().min(FAILURES_SHOWN)].join("; ");
        if is_unknown && !is_known {
            let revoked =
                anyhow!("the token is revoked, or another fleet answers ({failures}): create one with `causeway token`");
            return Err(Unanswered { failure: revoked.into(), not_applied: None });
        }
        let failure = Failure::Unreachable(format!(
            "no node of the fleet can answer ({failures}): check its DERP port, and `causeway status` there"
        ));
        Err(Unanswered { failure, not_applied: (is_known && is_not_applied).then_some(failures) })
    }
}

/// Reads a token from standard input. It may be wrapped, and the lines after it are left for later questions.
fn ask(kind: Kind) -> Result<Ticket, Failure> {
    let failed = |error: &dyn std::fmt::Display| Failure::Usage(format!("standard input: {error}"));
    let command = if kind == Kind::Join { "causeway token join" } else { "causeway token link" };
    let is_terminal = io::stdin().is_terminal();
    if is_terminal {
        note(&format!("enter the token, from `causeway init` or `{command}`:"));
    }
    let (mut input, mut bytes) = (io::stdin().lock().take(INPUT_LEN_MAX as u64), Zeroizing::new(Vec::new()));
    loop {
        let start = bytes.len();
        let is_over = input.read_until(b'\n', &mut bytes).map_err(|error| failed(&error))? == 0
            || (is_terminal && bytes[start..].trim_ascii().is_empty());
        if is_over && bytes.trim_ascii().is_empty() {
            return Err(failed(&format!("no token: enter one from `{command}`, or name its file as @FILE")));
        }
        let parsed = decode(&bytes).map_err(|error| failed(&error)).and_then(|text| parse(kind, &text));
        if is_over || parsed.is_ok() {
            return parsed;
        }
        if is_terminal {
            note("that is incomplete or mistyped: enter the rest, or an empty line");
        }
    }
}

pub(crate) fn read_file(kind: Kind, file: &Path) -> Result<Ticket, Failure> {
    let text = text::read_at_most(file, INPUT_LEN_MAX).map_err(|error| match error.kind() {
        #[cfg(unix)]
        io::ErrorKind::PermissionDenied => {
            Failure::Usage(format!("{error}: let user {} read it", rustix::process::geteuid().as_raw()))
        }
        _ => Failure::Usage(error.to_string()),
    });
    text.and_then(|text| parse(kind, &text)).map_err(|failure| failure.in_input(file.display()))
}

fn parse(kind: Kind, text: &str) -> Result<Ticket, Failure> {
    Ticket::parse(kind, text.trim().trim_matches(['\'', '"'])).map_err(|error| Failure::Usage(format!("invalid token: {error}")))
}

fn local_host() -> Option<Host> {
    let mut host = Host::local()?;
    if std::env::var_os(IN_CONTAINER_VARIABLE).is_some() {
        host.namespace = 0;
    }
    Some(host)
}

async fn within<T>(limit: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(limit, work).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}
