//! Admits the keys that the local Tailscale daemon knows (`derp.md` section 10).

use std::collections::HashMap;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use causeway_proto::key::NodePublic;
use futures::future::BoxFuture;
use http::{Request, StatusCode, Uri};
use http_body_util::Full;
use serde::Deserialize;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::source::{Failure, Source};
use super::{Applicant, Decision, Denial};
use crate::base::http_client::{AskError, HttpClient, Transport, drain, read_body};
use crate::base::lifecycle::tasks::{Tasks, spawn_blocking};
use crate::dataplane::networks::{Machine, Roster, SharedRoster};

/// The time limit for a query to the daemon.
pub(crate) const TAILSCALED_DEADLINE: Duration = Duration::from_secs(2);

/// Size limit of a status response that omits the peers.
const STATUS_LEN_MAX: usize = 1 << 20;

/// Size and time limits for a status response that lists the peers.
const PEERS_LEN_MAX: usize = 256 << 20;
const PEERS_TIMEOUT: Duration = Duration::from_secs(30);

/// How often names are fetched, and the minimum interval when clients without a name log in.
const NAMES_PERIOD: Duration = Duration::from_secs(60);
const NAMES_PAUSE: Duration = Duration::from_secs(1);

/// Asks the daemon behind a Unix socket.
#[derive(Debug)]
pub(crate) struct Tailscaled {
    pub(super) socket: PathBuf,
    client: HttpClient,
    /// The machine names of the daemon's own device and of its peers.
    pub(super) roster: SharedRoster,
    name_missing: Notify,
}

impl Tailscaled {
    /// Creates a client for the daemon that listens on `socket`.
    #[must_use]
    pub(crate) fn new(socket: PathBuf, runtime: Handle, tasks: Tasks) -> Self {
        let client = HttpClient::new(Transport::Unix(socket.clone()), runtime, tasks);
        Self { socket, client, roster: SharedRoster::default(), name_missing: Notify::new() }
    }

    /// Keeps the roster up to date for as long as it is polled. During an outage the old names stay.
    pub(super) async fn keep_fetching_names(&self) {
        loop {
            match timeout(PEERS_TIMEOUT, self.fetch_names()).await {
                Ok(Some(roster)) => drop(self.roster.replace(roster)),
                _ => tracing::debug!("failed to fetch machine names from tailscaled"),
            }
            sleep(NAMES_PAUSE).await;
            drop(timeout(NAMES_PERIOD, self.name_missing.notified()).await);
        }
    }

    async fn fetch_names(&self) -> Option<Roster> {
        let response = self.client.ask(get("status")).await.ok()?;
        let body = read_body(response.into_body(), PEERS_LEN_MAX, |_| false).await.ok()?;
        // Parsing a long status would block the runtime.
        spawn_blocking(move || serde_json::from_slice::<DaemonStatus>(&body).ok()?.into_roster()).await.ok()?
    }

    /// The daemon answers 404 for every key while it has no network map: when it has just started, is stopped or is logged out. A
    /// 404 is therefore a denial only between two status checks that find the daemon running.
    async fn decide(&self, key: &NodePublic) -> Result<Result<Decision, Failure>, AskError> {
        match self.who_is(key).await? {
            StatusCode::OK => return Ok(Ok(Decision::Allow)),
            StatusCode::NOT_FOUND => {}
            other => return Ok(Err(Failure::unclear(Denial::DaemonStatus, format!("status {other}")))),
        }
        if let Err(failure) = self.is_running().await? {
            return Ok(Err(failure));
        }
        let again = self.who_is(key).await?;
        Ok(match (again, self.is_running().await?) {
            (StatusCode::OK, _) => Ok(Decision::Allow),
            (_, Err(failure)) => Err(failure),
            (StatusCode::NOT_FOUND, Ok(())) => Ok(Decision::Deny(Denial::DaemonUnknown)),
            (other, Ok(())) => Err(Failure::unclear(Denial::DaemonStatus, format!("status {other}"))),
        })
    }

    async fn who_is(&self, key: &NodePublic) -> Result<StatusCode, AskError> {
        let response = self.client.ask(get(&format!("whois?addr=nodekey%3A{}", key.to_untyped_hex()))).await?;
        let status = response.status();
        drain(response.into_body()).await;
        Ok(status)
    }

    /// Checks that the daemon is connected to its tailnet, and so knows its peers.
    async fn is_running(&self) -> Result<Result<(), Failure>, AskError> {
        let response = self.client.ask(get("status?peers=false")).await?;
        let status = response.status();
        if status != StatusCode::OK {
            drain(response.into_body()).await;
            return Ok(Err(Failure::unclear(Denial::DaemonStatus, format!("status request returned HTTP {status}"))));
        }
        let body = read_body(response.into_body(), STATUS_LEN_MAX, |_| false).await?;
        Ok(match serde_json::from_slice::<DaemonStatus>(&body) {
            Ok(DaemonStatus { backend_state, .. }) if backend_state == "Running" => Ok(()),
            Ok(DaemonStatus { backend_state, .. }) => {
                let state = backend_state.escape_debug();
                Err(Failure::unclear(
                    Denial::DaemonNotRunning,
                    format!("the daemon is in state \"{state}\", not \"Running\", and cannot identify clients"),
                ))
            }
            Err(_) => Err(Failure::unclear(Denial::DaemonStatus, "the daemon did not report its state".to_owned())),
        })
    }
}

/// The fields of the daemon's status that the node uses.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DaemonStatus {
    backend_state: String,
    #[serde(rename = "Self")]
    own: Option<PeerStatus>,
    peer: Option<HashMap<String, PeerStatus>>,
    /// By user ID.
    user: Option<HashMap<i64, UserProfile>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct PeerStatus {
    #[serde(rename = "ID")]
    id: String,
    public_key: String,
    #[serde(rename = "DNSName")]
    dns_name: String,
    host_name: String,
    #[serde(rename = "UserID")]
    user_id: i64,
    #[serde(rename = "TailscaleIPs")]
    addresses: Option<Vec<String>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct UserProfile {
    login_name: String,
}

impl DaemonStatus {
    /// Extracts the machine names. Returns `None` unless the daemon is running, because it has no network map otherwise.
    fn into_roster(self) -> Option<Roster> {
        let users = self.user.unwrap_or_default();
        let peers = self.peer.unwrap_or_default().into_values().chain(self.own).filter_map(|peer| {
            let user = users.get(&peer.user_id).map_or("", |user| &user.login_name);
            let machine = Machine::of_tailscale(&peer.id, &peer.dns_name, &peer.host_name, user);
            Some((peer.public_key.parse().ok()?, machine.at(&peer.addresses.unwrap_or_default())))
        });
        (self.backend_state == "Running").then(|| peers.collect())
    }
}

fn get(path: &str) -> Request<Full<Bytes>> {
    let mut request = Request::new(Full::new(Bytes::new()));
    *request.uri_mut() = Uri::try_from(format!("http://local-tailscaled.sock/localapi/v0/{path}")).unwrap_or_default();
    request
}

impl Source for Tailscaled {
    fn ask(&self, applicant: Applicant) -> BoxFuture<'_, Result<Decision, Failure>> {
        Box::pin(async move {
            let failed = |error: AskError| Err(Failure { otherwise: self.unreachable(), why: error.to_string() });
            let decision = self.decide(&applicant.key).await.unwrap_or_else(failed);
            if decision == Ok(Decision::Allow) && !self.roster.load().contains_key(&applicant.key) {
                self.name_missing.notify_one();
            }
            decision
        })
    }

    fn deadline(&self) -> Duration {
        TAILSCALED_DEADLINE
    }

    fn unreachable(&self) -> Decision {
        Decision::Deny(Denial::DaemonUnreachable)
    }

    fn label(&self) -> &'static str {
        "tailscaled"
    }
}
