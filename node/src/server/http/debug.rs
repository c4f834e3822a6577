//! Routing and access control for the debug pages (`http.md` section 2). [`DebugPages`] provides their contents.

mod clients;

use std::time::Duration;

use causeway_proto::derp::upgrade::RequestHead;
use causeway_secret_file::input;
use tokio::time::Instant;

use super::config::DebugKey;
use super::reply::{Reply, escape, guarded, page};
use super::response::{HTML, Response, TEXT};
use super::{Port, Visitor};
use crate::base::config::Cidr;
use crate::server::debug::{DebugPages, VARS_CONTENT_TYPE, VARZ_CONTENT_TYPE};

/// The settings and contents of the debug pages.
#[derive(Debug)]
pub(crate) struct DebugEndpoint {
    /// The networks that may access the pages on any listener.
    pub networks: Vec<Cidr>,
    /// The key that grants access from any address.
    pub key: Option<DebugKey>,
    /// The networks that may read metrics on the metrics listener.
    pub metrics_networks: Vec<Cidr>,
    /// Whether Tailscale's derper servers may mesh with this node.
    pub has_mesh_key: bool,
    /// When the process started.
    pub started: Instant,
    /// The contents of the pages.
    pub pages: DebugPages,
}

impl DebugEndpoint {
    /// Whether this request may open the pages.
    ///
    /// Unlike derper, this node does not trust loopback and Tailscale addresses, which any local user or machine of a tailnet has.
    #[must_use]
    pub(crate) fn allows(&self, head: &RequestHead, visitor: &Visitor) -> bool {
        let key = head.query_value("debugkey").filter(|_| head.method == "GET");
        if self.key.as_ref().is_some_and(|ours| key.is_some_and(|key| ours.is(&key))) {
            return true;
        }
        // A request from an untrusted proxy must not get the access that the proxy's address has.
        if head.header("X-Forwarded-For").is_some() && !visitor.is_forwarded() {
            return false;
        }
        self.networks.iter().any(|network| network.contains(visitor.client.ip()))
    }

    /// Whether this request to the metrics listener may read more than the results of the health checks.
    #[must_use]
    pub(crate) fn allows_metrics(&self, head: &RequestHead, visitor: &Visitor) -> bool {
        self.metrics_networks.iter().any(|network| network.contains(visitor.client.ip())) || self.allows(head, visitor)
    }

    /// Answers a request whose path begins with `/debug/`.
    #[must_use]
    pub(crate) fn page(&self, port: Port, head: &RequestHead, path: &str, visitor: &Visitor, host_name: &str) -> Reply {
        const NAME: &str = "debug";
        let respond = |response| Reply::Respond(NAME, response);
        let is_metrics = port == Port::Metrics && matches!(path, "/debug/varz" | "/debug/vars");
        let is_allowed = if is_metrics { self.allows_metrics(head, visitor) } else { self.allows(head, visitor) };
        if !is_allowed {
            return respond(Response::error(403, "debug access denied"));
        }
        match path {
            "/debug/" => respond(guarded(Response::new(200, HTML, self.index(host_name)))),
            "/debug/varz" => respond(page(self.pages.varz(), VARZ_CONTENT_TYPE)),
            "/debug/vars" => respond(page(self.pages.vars(), VARS_CONTENT_TYPE)),
            "/debug/check" => Reply::Later(NAME, Box::pin(check(self.pages.clone()))),
            "/debug/clients/" | "/debug/clients" => respond(clients::page(&self.pages, &head.query)),
            "/debug/traffic" => Reply::Traffic(self.pages.traffic()),
            _ => respond(Response::error(404, "404 page not found")),
        }
    }

    fn index(&self, host_name: &str) -> String {
        let uptime = Duration::from_secs(self.started.elapsed().as_secs());
        let machine = input::read_string("/proc/sys/kernel/hostname").unwrap_or_default();
        let facts: String = [
            ("Uptime", format!("{uptime:?}")),
            ("Version", crate::VERSION.to_owned()),
            ("Machine", machine.trim().to_owned()),
            ("TLS hostname", host_name.to_owned()),
            ("Mesh key", self.has_mesh_key.to_string()),
        ]
        .iter()
        .map(|(name, value)| format!("<li><b>{name}:</b> {}</li>", escape(value)))
        .collect();
        let links: String = [
            ("/debug/vars", "Metrics (Go)"),
            ("/debug/varz", "Metrics (Prometheus)"),
            ("/debug/check", "Consistency check"),
            ("/debug/traffic", "Traffic check"),
            ("/debug/clients/", "Connected clients"),
        ]
        .iter()
        .map(|(path, what)| format!("<li><a href=\"{path}\">{path}</a> ({what})</li>"))
        .collect();
        format!("<html><body><h1>causewayd debug</h1><ul>{facts}{links}</ul></body></html>\n")
    }
}

/// Runs the consistency check and renders its result.
async fn check(pages: DebugPages) -> Response {
    match pages.check().await {
        Ok(okay) => guarded(Response::new(200, TEXT, okay)),
        Err(wrong) => Response::error(500, &wrong),
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::base::telemetry::exporter::{Exporter, registry};

    fn desk() -> DebugEndpoint {
        let networks = vec!["203.0.113.0/24".parse().expect("a network")];
        let key = Some("0123456789abcdef".parse().expect("a key"));
        DebugEndpoint {
            networks,
            key,
            metrics_networks: Vec::new(),
            has_mesh_key: false,
            started: Instant::now(),
            pages: DebugPages::idle(Exporter::new(registry())),
        }
    }

    fn allowed(client: &str, request: &str, forwarded: bool) -> bool {
        let head = RequestHead::take(&mut BytesMut::from(request)).expect("a head").expect("whole");
        let client = std::net::SocketAddr::new(client.parse().expect("an address"), 1);
        let connection = if forwarded { std::net::SocketAddr::from(([10, 0, 0, 1], 2)) } else { client };
        desk().allows(&head, &Visitor { connection, client })
    }

    #[tokio::test]
    async fn the_pages_open_only_to_the_key_and_the_named_networks() {
        let plain = "GET /debug/ HTTP/1.1\r\n\r\n";
        let forwarded = "GET /debug/ HTTP/1.1\r\nX-Forwarded-For: 203.0.113.1\r\n\r\n";
        let with_key = "GET /debug/?debugkey=0123456789abcdef HTTP/1.1\r\nX-Forwarded-For: 1.1.1.1\r\n\r\n";
        let wrong_key = "GET /debug/?debugkey=0123456789abcdeF HTTP/1.1\r\n\r\n";
        let posted_key = "POST /debug/?debugkey=0123456789abcdef HTTP/1.1\r\n\r\n";
        for (client, request, by_proxy, wanted) in [
            ("127.0.0.1", plain, false, false),
            ("::1", plain, false, false),
            ("100.100.1.1", plain, false, false),
            ("fd7a:115c:a1e0::5", plain, false, false),
            ("192.0.2.1", plain, false, false),
            ("203.0.113.1", plain, false, true),
            ("203.0.113.1", forwarded, true, true),
            ("203.0.113.1", forwarded, false, false),
            ("192.0.2.1", with_key, false, true),
            ("192.0.2.1", wrong_key, false, false),
            ("192.0.2.1", posted_key, false, false),
        ] {
            assert_eq!(allowed(client, request, by_proxy), wanted, "{client} {request}");
        }
    }

    #[tokio::test]
    async fn the_index_escapes_what_it_shows() {
        let page = desk().index("<b>&\"'");
        assert!(page.contains("<b>TLS hostname:</b> &lt;b&gt;&amp;&#34;&#39;</li>"), "{page}");
        assert!(page.contains("<a href=\"/debug/traffic\">"), "{page}");
    }
}
