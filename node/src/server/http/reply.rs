//! The result of routing a request, and helpers that several pages share.

use causeway_proto::derp::upgrade::RequestHead;
use causeway_proto::websocket::Handshake;
use futures::future::BoxFuture;

use super::response::{HTML, Response, reason_phrase};
use crate::server::debug::traffic::TrafficPage;

/// How the connection should handle a request.
pub(crate) enum Reply {
    /// Send this response, and possibly serve further requests. The string is the metric label.
    Respond(&'static str, Response),
    /// Like `Respond`, but the response is computed asynchronously.
    Later(&'static str, BoxFuture<'static, Response>),
    /// Stream the traffic page until the client disconnects.
    Traffic(TrafficPage),
    /// Upgrade the connection to DERP.
    UpgradeToDerp,
    /// Upgrade the connection to a WebSocket that carries DERP or a tunnel.
    UpgradeToWebSocket(Handshake),
}

pub(super) fn page(text: Result<String, std::fmt::Error>, content_type: &'static str) -> Response {
    match text {
        Ok(text) => Response::new(200, content_type, text),
        Err(_) => Response::error(500, "failed to encode the metrics"),
    }
}

/// Adds the security headers for pages that a browser may open.
pub(super) fn guarded(response: Response) -> Response {
    response
        .with("Strict-Transport-Security", "max-age=63072000; includeSubDomains")
        .with(
            "Content-Security-Policy",
            "default-src 'self'; frame-ancestors 'none'; form-action 'self'; base-uri 'self'; block-all-mixed-content; \
             object-src 'none'",
        )
        .with("X-Frame-Options", "DENY")
        .with("X-Content-Type-Options", "nosniff")
}

/// Escapes text for HTML.
pub(super) fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&#34;").replace('\'', "&#39;")
}

/// A redirect, with the body that derper sends for clients that do not follow it.
pub(super) fn redirect(status: u16, head: &RequestHead, url: String) -> Response {
    let response = match head.method.as_str() {
        "GET" => Response::new(status, HTML, format!("<a href=\"{}\">{}</a>.\n\n", escape(&url), reason_phrase(status))),
        "HEAD" => Response::new(status, HTML, ""),
        _ => Response::empty(status),
    };
    response.with("Location", url)
}
