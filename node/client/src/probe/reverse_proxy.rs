//! Checks which parts of a request a node's reverse proxy forwards (`http.md` section 1).

use super::https::{exchange, open, without_verification};
use crate::{ClientBuilder, Endpoint};

/// Marks the request, where its value is the original `Host`, and the node's response.
pub const CHECK_HEADER: &str = "Causeway-Proxy-Check";
/// Lists the parts of the request that have not arrived.
pub const MISSING_HEADER: &str = "Causeway-Proxy-Missing";
/// The only part that clients can do without.
pub const HOST: &str = "Host";
/// In a node's data directory. While a command holds a lock on it, the node keeps its previous entry in the DERP map.
pub const LOCK_FILE: &str = "proxy-check.lock";

/// The outcome of the request.
#[derive(Debug)]
pub enum Outcome {
    /// The request reached a node through a trusted proxy.
    Complete,
    /// The request reached a node without the listed parts.
    Missing(String),
    /// Anything else answered with this status, such as the proxy, or a node without one.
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
