//! The Tailscale daemon of this machine: whoever it knows may log in (`derp.md` section 10).

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use causeway_proto::key::NodePublic;
use futures::future::BoxFuture;
use http::{Request, StatusCode, Uri};
use http_body_util::Full;
use serde::Deserialize;
use tokio::runtime::Handle;

use super::cache::{Failure, Source};
use super::{Applicant, Decision, Denial};
use crate::http_client::{AskError, HttpClient, Transport, drain, read_body};
use crate::lifecycle::tasks::Tasks;

/// A question to a process of this machine.
pub const TAILSCALED_DEADLINE: Duration = Duration::from_secs(2);

/// Longest account of itself that is read.
const STATUS_LEN_MAX: usize = 1 << 20;

/// Asks the daemon behind a Unix socket.
#[derive(Debug)]
pub struct Tailscaled {
    client: HttpClient,
}

impl Tailscaled {
    /// `socket` is the daemon's.
    #[must_use]
    pub fn new(socket: PathBuf, runtime: Handle, tasks: Tasks) -> Self {
        Self { client: HttpClient::new(Transport::Unix(socket), runtime, tasks) }
    }

    /// The daemon is asked about keys alone, so one answer holds wherever a client comes from.
    pub(super) const fn about_key(applicant: Applicant) -> Applicant {
        Applicant { source: IpAddr::V4(Ipv4Addr::UNSPECIFIED), ..applicant }
    }

    /// The daemon answers 404 for every key while it has no map of its network: just started, stopped, logged out. So its 404 is a no only
    /// between two looks that find it connected.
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

    /// Whether it is connected to its network, and knows who is in it.
    async fn is_running(&self) -> Result<Result<(), Failure>, AskError> {
        let response = self.client.ask(get("status?peers=false")).await?;
        let status = response.status();
        if status != StatusCode::OK {
            drain(response.into_body()).await;
            return Ok(Err(Failure::unclear(Denial::DaemonStatus, format!("status request returned HTTP {status}"))));
        }
        let body = read_body(response.into_body(), STATUS_LEN_MAX, |_| false).await?;
        Ok(match serde_json::from_slice::<DaemonStatus>(&body) {
            Ok(DaemonStatus { backend_state }) if backend_state == "Running" => Ok(()),
            Ok(DaemonStatus { backend_state }) => {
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

/// What the daemon says of itself, as far as it is wanted.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DaemonStatus {
    backend_state: String,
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
            self.decide(&applicant.key).await.unwrap_or_else(failed)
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
