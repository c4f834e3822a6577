//! Checks which parts of a request a node's reverse proxy forwards (`http.md` section 1).

use super::https::{exchange, open, without_verification};
use crate::{ClientBuilder, Endpoint};

/// The header that marks the check's request and the node's response. In the request, its value is the original `Host`.
pub const CHECK_HEADER: &str = "Causeway-Proxy-Check";
/// The response header in which the node lists the parts of the request that did not reach it.
pub const MISSING_HEADER: &str = "Causeway-Proxy-Missing";
/// The name of the `Host` header in that list. It is the only part of the request that clients can do without.
pub const HOST: &str = "Host";
/// The name of a lock file in a node's data directory. `causeway init` and `join` hold the lock while they test a new proxy.
///
/// During that time, the DERP map keeps the entry that the node had before the change.
pub const LOCK_FILE: &str = "proxy-check.lock";

/// The outcome of the request.
#[derive(Debug)]
pub enum Outcome {
    /// The request reached a node through a trusted proxy.
    Complete,
    /// The request reached a node without the listed parts.
    Missing(String),
    /// Something else answered with this HTTP status, such as the proxy itself, or a node that is not behind a proxy.
    Other(u16),
    /// The connection failed.
    NoResponse,
}

/// Sends the headers of a WebSocket upgrade to `path`. The certificate is not verified.
pub async fn check(client: &ClientBuilder, endpoint: &Endpoint, path: &str) -> Outcome {
    let (client, endpoint) = without_verification(client, endpoint);
    let host = endpoint.host_header();
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: {host}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n{CHECK_HEADER}: {host}\r\n\r\n"
    );
    let Ok((stream, _)) = open(&client, &endpoint).await else { return Outcome::NoResponse };
    let Ok(response) = exchange(stream, request.as_bytes()).await else { return Outcome::NoResponse };
    if response.header(CHECK_HEADER).is_none() {
        return Outcome::Other(response.status);
    }
    response.header(MISSING_HEADER).map_or(Outcome::Complete, |parts| Outcome::Missing(parts.to_owned()))
}
