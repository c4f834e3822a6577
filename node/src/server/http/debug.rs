//! Routing and access control for the debug pages (`http.md` section 2). [`DebugPages`] provides their contents.

mod clients;

use std::net::IpAddr;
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

/// The address ranges of Tailscale nodes. `NOT_TAILSCALE` is excluded from them, because ChromeOS uses that part itself.
const TAILSCALE: [Cidr; 2] = [
    Cidr { address: IpAddr::V4(std::net::Ipv4Addr::new(100, 64, 0, 0)), prefix_len: 10 },
    Cidr { address: IpAddr::V6(std::net::Ipv6Addr::new(0xfd7a, 0x115c, 0xa1e0, 0, 0, 0, 0, 0)), prefix_len: 48 },
];
const NOT_TAILSCALE: Cidr = Cidr { address: IpAddr::V4(std::net::Ipv4Addr::new(100, 115, 92, 0)), prefix_len: 23 };

/// The settings and contents of the debug pages.
#[derive(Debug)]
pub struct DebugEndpoint {
    /// The networks that may access the pages on any listener.
    pub networks: Vec<Cidr>,
    /// The key that grants access from any address.
    pub key: Option<DebugKey>,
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
    /// derper allows loopback and Tailscale addresses on every listener. This node allows them only on the metrics listener,
    /// because behind a proxy on the same machine every client would have a loopback address.
    #[must_use]
    pub fn allows(&self, port: Port, head: &RequestHead, visitor: &Visitor) -> bool {
        let key = head.query_value("debugkey").filter(|_| head.method == "GET");
        if self.key.as_ref().is_some_and(|ours| key.is_some_and(|key| ours.is(&key))) {
            return true;
        }
        // A request from an untrusted proxy must not get the access that the proxy's address has.
        if head.header("X-Forwarded-For").is_some() && !visitor.is_forwarded() {
            return false;
        }
        let address = visitor.client.ip();
        let named = self.networks.iter().any(|network| network.contains(address));
        named || (port == Port::Metrics && !visitor.is_forwarded() && (is_loopback(address) || is_tailscale(address)))
    }

    /// Answers a request whose path begins with `/debug/`.
    #[must_use]
    pub fn page(&self, port: Port, head: &RequestHead, path: &str, visitor: &Visitor, host_name: &str) -> Reply {
        const NAME: &str = "debug";
        let respond = |response| Reply::Respond(NAME, response);
        // The derper-compatible metrics are public on the listener that serves `/metrics`.
        let is_open = port == Port::Metrics && matches!(path, "/debug/varz" | "/debug/vars");
        if !is_open && !self.allows(port, head, visitor) {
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

/// Whether `address` refers to this machine. That includes `0.0.0.0/8` and `::`.
pub(super) fn is_loopback(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(v4) => v4.is_loopback() || v4.octets()[0] == 0,
        IpAddr::V6(v6) => v6.is_loopback() || v6.is_unspecified(),
    }
}

fn is_tailscale(address: IpAddr) -> bool {
    TAILSCALE.iter().any(|network| network.contains(address)) && !NOT_TAILSCALE.contains(address)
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
            has_mesh_key: false,
            started: Instant::now(),
            pages: DebugPages::idle(Exporter::new(registry())),
        }
    }

    fn allowed(port: Port, client: &str, request: &str, forwarded: bool) -> bool {
        let head = RequestHead::take(&mut BytesMut::from(request)).expect("a head").expect("whole");
        let client = std::net::SocketAddr::new(client.parse().expect("an address"), 1);
        let connection = if forwarded { std::net::SocketAddr::from(([10, 0, 0, 1], 2)) } else { client };
        desk().allows(port, &head, &Visitor { connection, client })
    }

    #[tokio::test]
    async fn the_pages_open_as_the_listener_the_address_and_the_key_allow() {
        let plain = "GET /debug/ HTTP/1.1\r\n\r\n";
        let forwarded = "GET /debug/ HTTP/1.1\r\nX-Forwarded-For: 203.0.113.1\r\n\r\n";
        let with_key = "GET /debug/?debugkey=0123456789abcdef HTTP/1.1\r\nX-Forwarded-For: 1.1.1.1\r\n\r\n";
        let wrong_key = "GET /debug/?debugkey=0123456789abcdeF HTTP/1.1\r\n\r\n";
        let posted_key = "POST /debug/?debugkey=0123456789abcdef HTTP/1.1\r\n\r\n";
        for (port, client, request, by_proxy, wanted) in [
            (Port::Metrics, "127.0.0.1", plain, false, true),
            (Port::Metrics, "::1", plain, false, true),
            (Port::Metrics, "100.100.1.1", plain, false, true),
            (Port::Metrics, "fd7a:115c:a1e0::5", plain, false, true),
            (Port::Metrics, "100.115.92.7", plain, false, false),
            (Port::Metrics, "100.128.0.1", plain, false, false),
            (Port::Metrics, "192.0.2.1", plain, false, false),
            (Port::Metrics, "203.0.113.1", plain, false, true),
            (Port::Metrics, "127.0.0.1", forwarded, false, false),
            (Port::Metrics, "127.0.0.1", forwarded, true, false),
            (Port::Metrics, "203.0.113.1", forwarded, true, true),
            (Port::Derp, "127.0.0.1", plain, false, false),
            (Port::Derp, "100.100.1.1", plain, false, false),
            (Port::Derp, "203.0.113.1", plain, false, true),
            (Port::Derp, "203.0.113.1", forwarded, false, false),
            (Port::Derp, "192.0.2.1", with_key, false, true),
            (Port::Plain, "192.0.2.1", with_key, false, true),
            (Port::Derp, "192.0.2.1", wrong_key, false, false),
            (Port::Derp, "192.0.2.1", posted_key, false, false),
        ] {
            assert_eq!(allowed(port, client, request, by_proxy), wanted, "{port:?} {client} {request}");
        }
    }

    #[tokio::test]
    async fn the_index_escapes_what_it_shows() {
        let page = desk().index("<b>&\"'");
        assert!(page.contains("<b>TLS hostname:</b> &lt;b&gt;&amp;&#34;&#39;</li>"), "{page}");
        assert!(page.contains("<a href=\"/debug/traffic\">"), "{page}");
    }
}
