//! Tests that a reverse proxy forwards every path and header in the configuration block that `--proxy` prints.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use causeway_client::probe::reverse_proxy::{self, HOST, Outcome};
use causeway_client::probe::{self, presented_certificate};
use causeway_client::{ClientBuilder, Endpoint};
use causeway_proto::derp::upgrade::DERP_PATH;
use causeway_proto::enrolment::TOKEN_PATH;
use causeway_proto::text::{abridged, one_line};
use causeway_proto::tunnel::TX3_PATH;
use causeway_proto::turbo::dialect::WEBSOCKET_PATH;
use causeway_rpc::v1::RelayEndpoint;
use futures::future::join_all;
use rustls::client::verify_server_name;
use rustls::server::ParsedCertificate;
use rustls_pki_types::ServerName;
use tokio::time::{Instant, sleep, timeout};

use super::options::PublicPorts;
use crate::base::output::News;
use crate::install::config::{Config, key};

pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// A regular expression that matches [`PATHS`]. Headscale can keep all other paths of the same host.
pub(crate) const PATH_PATTERN: &str = "^/(derp|derpmap|generate_204|readyz|tx3|turbo)(/|$)";

/// Each path, and what uses it.
const PATHS: [(&str, &str); 9] = [
    (DERP_PATH, "clients"),
    (TOKEN_PATH, "join and link"),
    (TX3_PATH, "tunnels"),
    (WEBSOCKET_PATH, "tunnels"),
    ("/derp/probe", "latency checks"),
    ("/derp/latency-check", "latency checks"),
    ("/derpmap", "the DERP map"),
    ("/generate_204", "captive portal checks"),
    ("/readyz", "health checks"),
];
/// The paths that the proxy must forward. An operator may block the others on purpose.
const REQUIRED: [&str; 2] = [DERP_PATH, TOKEN_PATH];
/// The paths that use an HTTP upgrade. Missing headers matter only for these.
const UPGRADED: [&str; 4] = [DERP_PATH, TOKEN_PATH, TX3_PATH, WEBSOCKET_PATH];

pub(super) const REMEDY: &str = "Give it the whole block of --proxy (behind-a-proxy.md), and reload it";

pub(super) struct Faults {
    pub(super) text: String,
    /// The faults affect clients, `causeway join` or `causeway link`.
    pub(super) are_fatal: bool,
}

/// The faults of a proxy that [`find_proxy`] has found.
pub(super) async fn faults_at(client: &ClientBuilder, endpoint: &Endpoint) -> Option<Faults> {
    let outcomes = join_all(PATHS.map(|(path, _)| reverse_proxy::check(client, endpoint, path))).await;
    let mut paths_by_fault: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut are_fatal = false;
    for ((path, purpose), outcome) in PATHS.into_iter().zip(outcomes) {
        let (fault, breaks_path) = match outcome {
            Outcome::Missing(parts) if UPGRADED.contains(&path) => {
                (format!("does not send {} for", abridged(&one_line(&parts))), parts != HOST)
            }
            Outcome::Complete | Outcome::Missing(_) => continue,
            Outcome::Other(status) => (format!("answers with HTTP status {status} instead of passing"), true),
            Outcome::NoResponse => ("does not answer for".to_owned(), true),
        };
        are_fatal |= breaks_path && REQUIRED.contains(&path);
        paths_by_fault.entry(fault).or_default().push(format!("{path} ({purpose})"));
    }
    if paths_by_fault.is_empty() {
        return None;
    }
    let faults: Vec<String> = paths_by_fault.iter().map(|(fault, paths)| format!("{fault} {}", paths.join(", "))).collect();
    let text = format!("the reverse proxy {}. {REMEDY}", faults.join("; it "));
    Some(Faults { text, are_fatal })
}

pub(super) fn is_proxied(config: &Config) -> bool {
    config.get(key::DERP_PLAIN_HTTP_LISTEN).is_some()
        && config.contains(key::HTTP_TRUSTED_PROXIES.name)
        && config.contains(key::ADVERTISE_DERP_PORT.name)
}

/// What clients dial, if `config` is that of a node behind a proxy.
pub(super) fn entry(config: &Config) -> RelayEndpoint {
    RelayEndpoint {
        host_name: config.get(key::ADVERTISE_HOST_NAME).unwrap_or_default(),
        ipv4: config.get(key::ADVERTISE_IPV4).unwrap_or_default(),
        ipv6: config.get(key::ADVERTISE_IPV6).unwrap_or_default(),
        derp_port: PublicPorts::of(config).derp.into(),
        ..RelayEndpoint::default()
    }
}

/// The endpoints at which to look for the proxy: the address that clients dial, and then loopback, because the former may be
/// unreachable from behind a NAT.
pub(super) fn endpoints(relay: &RelayEndpoint) -> Vec<Endpoint> {
    let Ok(port) = u16::try_from(relay.derp_port) else { return Vec::new() };
    let at = |address: IpAddr| Endpoint::at((address, port).into(), &relay.host_name);
    let public = match relay.ipv4.parse().or_else(|_| relay.ipv6.parse()).or_else(|_| relay.host_name.parse()) {
        Ok(address) => Some(at(address)),
        Err(_) => Endpoint::new(&format!("{}:{port}", relay.host_name)).ok(),
    };
    public.into_iter().chain([at(Ipv4Addr::LOCALHOST.into())]).collect()
}

/// The first of [`endpoints`] that answers, if it passes `/derp` to a node.
pub(super) async fn find_proxy(client: &ClientBuilder, relay: &RelayEndpoint) -> Option<Endpoint> {
    // An entry with a pinned certificate has no proxy, because the map pins only the node's own certificate.
    if !relay.cert_name.is_empty() {
        return None;
    }
    for endpoint in endpoints(relay) {
        match reverse_proxy::check(client, &endpoint, DERP_PATH).await {
            Outcome::Complete | Outcome::Missing(_) => return Some(endpoint),
            Outcome::Other(_) => return None,
            Outcome::NoResponse => {}
        }
    }
    None
}

/// Describes the fault if a proxy serves the host name of `relay` but does not forward `/derp` to any relay. Unlike a probe, this
/// test works behind a NAT.
pub(super) async fn missing_block(client: &ClientBuilder, relay: &RelayEndpoint) -> Option<String> {
    if !relay.cert_name.is_empty() {
        return None;
    }
    for endpoint in endpoints(relay) {
        let (client, unverified) = probe::without_verification(client, &endpoint);
        let Ok((status, _)) = probe::get(&client, &unverified, DERP_PATH, &endpoint.name).await else { continue };
        // A relay asks for an upgrade, or accepts one that the proxy has added.
        let is_missing = !matches!(status, 101 | 426) && is_site_of(&client, &endpoint, &relay.host_name).await;
        return is_missing
            .then(|| format!("the reverse proxy answers with HTTP status {status} instead of passing {DERP_PATH}. {REMEDY}"));
    }
    None
}

/// Whether `endpoint` presents a certificate for `host`. A proxy may answer for a name that has no site yet, with the certificate
/// of its default site.
pub(super) async fn is_site_of(client: &ClientBuilder, endpoint: &Endpoint, host: &str) -> bool {
    let (Some(der), Ok(name)) = (presented_certificate(client, endpoint).await, ServerName::try_from(host)) else { return false };
    ParsedCertificate::try_from(&der).is_ok_and(|certificate| verify_server_name(&certificate, &name).is_ok())
}

/// Waits for the proxy to open its port, which Caddy does only once it has an HTTPS site. Later checks report a port that stays
/// closed.
pub(crate) async fn await_port(host: &str, port: u16, wait: Duration) {
    let deadline = Instant::now() + wait;
    let mut news = News::default();
    while Instant::now() < deadline {
        for host in ["127.0.0.1", host] {
            if matches!(timeout(RETRY_PAUSE, causeway_dial::connect_to(host, port)).await, Ok(Ok(_))) {
                return;
            }
        }
        news.tell(format!("waiting for the proxy to listen on port {port}"));
        sleep(RETRY_PAUSE).await;
    }
}
