//! The node's HTTP server: a few endpoints, exact control over the response bytes, and the upgrade of a connection to DERP.
//!
//! `request` validates each request; [`routes`] maps it to a [`response::Response`] or to an upgrade; [`connection`] reads heads
//! and writes responses as HTTP/1.1, [`http2`] for clients that speak nothing else.

pub(crate) mod bootstrap_dns;
pub(crate) mod config;
pub(crate) mod connection;
pub(crate) mod debug;
pub(crate) mod derp_map;
pub(crate) mod http2;
pub(crate) mod metrics_port;
mod proxy_check;
pub(crate) mod reply;
pub(crate) mod request;
pub(crate) mod response;
pub(crate) mod routes;
#[cfg(test)]
pub(crate) mod testing;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::SystemTime;

use causeway_proto::derp::upgrade::RequestHead;

use crate::base::config::Cidr;
use crate::base::lifecycle::health::Health;
use crate::base::telemetry::exporter::Exporter;
use crate::server::certificates::challenges::Challenges;
use crate::server::listener::metrics::IngressMetrics;

pub(crate) use bootstrap_dns::BootstrapDns;
use config::Home;
pub(crate) use connection::{Ended, serve};
pub(crate) use debug::DebugEndpoint;
pub(crate) use derp_map::DerpMapDocument;

/// The listener that a request arrived on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Port {
    /// DERP over TLS.
    Derp,
    /// Plain HTTP.
    Plain,
    /// Metrics and health.
    Metrics,
}

impl Port {
    /// The metric label.
    #[must_use]
    pub(crate) const fn label(self) -> &'static str {
        match self {
            Self::Derp => "derp",
            Self::Plain => "plain_http",
            Self::Metrics => "metrics",
        }
    }
}

/// The addresses from which a request came.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Visitor {
    /// The peer address of the connection.
    pub connection: SocketAddr,
    /// The client's address. If a trusted proxy forwarded the request, this is the forwarded address with port 0.
    pub client: SocketAddr,
}

impl Visitor {
    /// Whether a trusted proxy forwards the request.
    #[must_use]
    pub(crate) fn is_forwarded(&self) -> bool {
        self.connection != self.client
    }
}

/// The settings and state that the endpoints use.
#[derive(Debug)]
pub(crate) struct Site {
    /// The node's name, for display.
    pub node_name: String,
    /// The host that plain HTTP requests are redirected to if they name no valid one.
    pub host_name: String,
    /// Port of HTTPS as clients see it.
    pub https_port: u16,
    /// The root page.
    pub home: Home,
    /// Whether plain HTTP serves all endpoints, including DERP, to every client.
    pub plain_serves_derp: bool,
    /// Proxies whose `X-Forwarded-For` is trusted.
    pub trusted_proxies: Vec<Cidr>,
    /// The debug pages.
    pub debug: DebugEndpoint,
    /// Addresses for clients without DNS.
    pub bootstrap_dns: Arc<BootstrapDns>,
    /// The DERP map.
    pub derp_map: DerpMapDocument,
    /// The responses to pending ACME challenges.
    pub challenges: Arc<Challenges>,
    /// The node's health, for `/readyz`.
    pub health: Health,
    /// The node's metrics, for `/metrics`.
    pub exporter: Exporter,
    /// Counts requests.
    pub metrics: IngressMetrics,
    /// The wall clock, for the dates of answers.
    pub clock: fn() -> SystemTime,
}

impl Site {
    /// Whether the peer at `connection` is a trusted proxy.
    #[must_use]
    pub(crate) fn trusts(&self, connection: &SocketAddr) -> bool {
        self.trusted_proxies.iter().any(|network| network.contains(connection.ip()))
    }

    /// Determines the client behind a request from the peer at `connection`.
    #[must_use]
    pub(crate) fn visitor(&self, connection: SocketAddr, head: &RequestHead) -> Visitor {
        let is_trusted = |address| self.trusted_proxies.iter().any(|network| network.contains(address));
        let forwarded = if is_trusted(connection.ip()) { head.forwarded_for(is_trusted) } else { None };
        Visitor { connection, client: forwarded.map_or(connection, |address| SocketAddr::new(address, 0)) }
    }
}
