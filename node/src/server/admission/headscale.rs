//! Detects whether `verify_url` points to Headscale. Headscale checks only a client's key, so during an outage its stored
//! approvals can be reused at any client address.
//!
//! The node detects this by querying the server, so it needs no setting. The result is stored and shared with the
//! approvals.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use causeway_proto::derp::admit::ADMIT_ANSWER_LEN_MAX;
use http::{StatusCode, Uri};
use serde::Deserialize;
use tokio::time::{Instant, sleep, timeout};

use super::cache::{Cached, Failure};
use super::verify_url::{VERIFY_URL_DEADLINE, VerifyUrl};
use super::{Applicant, Decision, Denial, STRANGER};
use crate::base::http_client::{drain, read_body};

const TICK: Duration = Duration::from_secs(1);
/// The interval between tests. After an inconclusive test, the backoff grows up to this value.
const INTERVAL: Duration = Duration::from_secs(600);
/// The path at which a control server serves its public key. `v` is the client's protocol version: Headscale refuses only
/// versions that are too old, so a high one always works.
const KEY_PATH: &str = "/key?v=9999";
/// The address for testing whether the service ignores addresses. It is reserved for documentation, so no client has it.
const OTHER_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 255));

/// Repeatedly tests whether the service is Headscale, for as long as it is polled. Returns at once if the URL's path does not end
/// in `/verify`.
pub(super) async fn keep_recognising(service: &Cached<VerifyUrl>) {
    let Some(key_url) = key_url(service.source().url()) else { return };
    let (mut due, mut pause, mut had_member) = (Instant::now(), TICK, false);
    loop {
        // Test again as soon as a client has been approved, because its key can show whether the address matters.
        let has_first_member = !had_member && service.has_allowed();
        if service.outage().is_none() && (has_first_member || Instant::now() >= due) {
            had_member |= has_first_member;
            let result = is_headscale(service, &key_url).await;
            pause = if result.is_some() { TICK } else { INTERVAL.min(2 * pause) };
            due = Instant::now() + if result.is_some() { INTERVAL } else { pause };
            if let Some(result) = result {
                record(service, result);
            }
        }
        sleep(TICK).await;
    }
}

fn record(service: &Cached<VerifyUrl>, is_headscale: bool) {
    let server = service.source().origin();
    match (service.stored().is_key_only() == Some(true), is_headscale) {
        (false, true) => tracing::info!(server, "verify_url is Headscale; during its outages, approvals hold at any address"),
        (true, false) => tracing::info!(server, "verify_url does not answer as Headscale does; approvals hold only by address"),
        _ => {}
    }
    service.stored().set_key_only(is_headscale);
}

/// The URL of the server's public key. It omits the query of `verify_url`, which may hold a secret.
fn key_url(verify_url: &Uri) -> Option<Uri> {
    let base = verify_url.path().strip_suffix("/verify")?;
    format!("{}://{}{base}{KEY_PATH}", verify_url.scheme_str()?, verify_url.authority()?).parse().ok()
}

/// Tests whether the service is Headscale. Returns `None` if the answers are inconclusive, as during an outage.
async fn is_headscale(service: &Cached<VerifyUrl>, key_url: &Uri) -> Option<bool> {
    let is_control_server = timeout(VERIFY_URL_DEADLINE, serves_key(service.source(), key_url)).await.ok()??;
    let (known, member) = (service.stored().is_key_only(), service.member());
    if !is_control_server {
        // A proxy may answer 404 to everything while Headscale is down, so reverse an earlier result only if `verify_url` works.
        return (known != Some(true) || service.ask(member.unwrap_or(*STRANGER)).await.is_ok()).then_some(false);
    }
    let Some(member) = member else { return (known != Some(false)).then_some(true) };
    // A proxy may route `/verify` to another service that also checks the address, so ask about an approved key at a different
    // address.
    match service.ask(Applicant { source: OTHER_ADDRESS, ..member }).await {
        Ok(Decision::Allow) => Some(true),
        Ok(Decision::Deny(_)) | Err(Failure { otherwise: Decision::Deny(Denial::UrlStatus), .. }) => {
            service.allows_now(member).await?.then_some(false)
        }
        Err(_) => None,
    }
}

/// Whether the server serves a control server's public key. `None` if the request fails.
async fn serves_key(service: &VerifyUrl, key_url: &Uri) -> Option<bool> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct ServerKey {
        public_key: String,
    }
    let response = service.get(key_url.clone()).await?;
    let status = response.status();
    if status != StatusCode::OK {
        drain(response.into_body()).await;
        let is_transient = status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS;
        return (!is_transient || status == StatusCode::NOT_IMPLEMENTED).then_some(false);
    }
    let body = read_body(response.into_body(), ADMIT_ANSWER_LEN_MAX, |_| false).await.ok()?;
    Some(serde_json::from_slice(&body).is_ok_and(|key: ServerKey| key.public_key.starts_with("mkey:")))
}

#[cfg(test)]
mod tests;
