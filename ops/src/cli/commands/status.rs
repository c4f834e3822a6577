//! `causeway status`: whether clients can connect, where, and what to do.

use causeway_proto::checks::{Code, Subject};
use causeway_proto::derpmap::DERP_PORT_DEFAULT;
use causeway_rpc::wire::monitor::{Finding, GetFleetRequest};
use causeway_rpc::wire::v1::{NodeSummary, Proof, Verdict};
use serde::Serialize;

use crate::base::failure::Failure;
use crate::base::output::{Output, Table};
use crate::client::api::Operator;
use crate::client::connection::Settings;
use crate::observe::health::causes::{self, Cause};

#[derive(Serialize)]
struct Summary {
    /// Whether the exit code is 0.
    ok: bool,
    /// Some node admits every client.
    open: bool,
    relays: Vec<Relay>,
    findings: Vec<Cause>,
}

#[derive(Serialize)]
struct Relay {
    region: String,
    node: String,
    address: String,
    state: &'static str,
    accepts_clients: bool,
    clients: u64,
    /// A probe or a client has logged in.
    #[serde(skip)]
    is_proven: bool,
}

/// Connects to the node. The error has advice for a machine that runs none.
pub(super) async fn open(settings: &Settings) -> Result<Operator, Failure> {
    settings.open().await.map_err(|failure| match failure {
        Failure::Unreachable(why) => Failure::Unreachable(format!(
            "{why}. From another machine, add --ssh root@HOST. On the server, see `systemctl status causeway`; one that is in no \
             fleet needs `causeway init` or `causeway join`"
        )),
        other => other,
    })
}

pub(super) async fn run(settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let mut operator = open(settings).await?;
    let (status, health) = operator.cluster_health().await?;
    let fleet = operator.monitor()?.get_fleet(GetFleetRequest::default()).await.map(|fleet| fleet.into_inner().nodes);
    let relays: Vec<Relay> = status.nodes.iter().filter_map(|node| relay(node, &health.findings)).collect();
    let summary = Summary {
        ok: health.state != "failing" && relays.iter().any(|relay| relay.accepts_clients),
        open: fleet.iter().flatten().flat_map(|node| &node.stats).any(|stats| stats.open),
        findings: causes::of(&health.findings),
        relays,
    };
    output.one(&summary, || summary.text())?;
    if summary.ok { Ok(()) } else { Err(Failure::Other { code: 1, text: String::new() }) }
}

fn relay(summary: &NodeSummary, findings: &[Finding]) -> Option<Relay> {
    let node = summary.node.as_ref()?;
    let entry = node.relay.as_ref().filter(|entry| !entry.stun_only)?;
    let host = if entry.host_name.contains(':') { format!("[{}]", entry.host_name) } else { entry.host_name.clone() };
    let has = |code: Code| causes::has(findings, &node.name, code);
    let is_running = summary.heard || has(Code::LinkDown);
    Some(Relay {
        region: node.region.as_ref()?.code.clone(),
        node: node.name.clone(),
        address: if entry.derp_port == u32::from(DERP_PORT_DEFAULT) { host } else { format!("{host}:{}", entry.derp_port) },
        state: match summary.verdict() {
            Verdict::Maintenance => "maintenance",
            _ if !is_running => "unreachable",
            Verdict::Failing => "failing",
            _ if has(Code::NodeFull) => "full",
            Verdict::Verified => "verified",
            Verdict::Unverified | Verdict::Unspecified => "unverified",
        },
        accepts_clients: is_running && !summary.unusable && !has(Code::NodeFull) && summary.verdict() != Verdict::Maintenance,
        clients: summary.claims,
        is_proven: match summary.verdict() {
            Verdict::Failing => {
                summary.claims > 0 || (summary.proofs().any(|proof| proof == Proof::Login) && !has(Code::CertificateUntrusted))
            }
            verdict => verdict == Verdict::Verified,
        },
    })
}

impl Summary {
    fn headline(&self) -> String {
        let (working, unverified): (Vec<&Relay>, Vec<&Relay>) =
            self.relays.iter().filter(|relay| relay.accepts_clients).partition(|relay| relay.is_proven);
        let mut headline = match (working.len(), unverified.len(), self.relays.len()) {
            (0, 0, _) => return "New clients cannot connect.".to_owned(),
            (0, ..) => "No check has shown yet that clients can connect.".to_owned(),
            (working, 0, all) => format!("Clients can connect to {working} of {all} relays."),
            (working, unverified, all) => {
                format!("Clients can connect to {working} of {all} relays; {unverified} could not be verified.")
            }
        };
        for (subject, sentence) in
            [(Subject::Admission, " A network's admission is failing."), (Subject::MeshLink, " A mesh link is down.")]
        {
            if self.findings.iter().any(|cause| cause.is_failure_of(subject)) {
                headline += sentence;
            }
        }
        if self.open {
            headline += " Everybody is admitted; `causeway policy apply` restricts that.";
        }
        headline
    }

    fn text(&self) -> String {
        let mut table = Table::new(["REGION", "NODE", "ADDRESS", "STATE", "CLIENTS", "ACCEPTING"]);
        for relay in &self.relays {
            let accepting = match (relay.accepts_clients, relay.is_proven) {
                (true, true) => "yes",
                (true, false) => "unknown",
                (false, _) => "no",
            };
            table.row(
                [&relay.region, &relay.node, &relay.address, relay.state, &relay.clients.to_string(), accepting]
                    .map(str::to_owned),
            );
        }
        format!("{}\n\n{table}{}", self.headline(), self.findings.iter().map(Cause::text).collect::<String>())
    }
}
