//! Answers the request with which `causeway init` and `causeway join` test a reverse proxy. The response lists the headers that
//! the proxy has failed to forward (`http.md` section 1).

use causeway_client::probe::reverse_proxy::{CHECK_HEADER, HOST, MISSING_HEADER};
use causeway_proto::derp::upgrade::RequestHead;

use super::request::without_port;
use super::response::Response;
use super::{Port, Site, Visitor};

/// Returns the response if the request is a proxy check from a trusted proxy. The response echoes nothing that the proxy has
/// added.
pub(super) fn answer(port: Port, site: &Site, head: &RequestHead, visitor: &Visitor) -> Option<Response> {
    let host = head.header(CHECK_HEADER)?;
    if port != Port::Plain || !site.trusts(&visitor.connection) {
        return None;
    }
    let parts = [
        ("HTTP/1.1", head.minor_version > 0),
        (HOST, head.header("Host").is_some_and(|passed| without_port(passed).eq_ignore_ascii_case(without_port(host)))),
        ("Upgrade", head.lists("Upgrade", "websocket")),
        ("Connection", head.lists("Connection", "upgrade")),
        ("X-Forwarded-For", visitor.is_forwarded()),
    ];
    let missing: Vec<&str> = parts.into_iter().filter(|(_, has_arrived)| !has_arrived).map(|(name, _)| name).collect();
    let response = Response::empty(204).with("Cache-Control", "no-store").with(CHECK_HEADER, "1");
    Some(if missing.is_empty() { response } else { response.with(MISSING_HEADER, missing.join(", ")) })
}
