//! Checks the addresses that the DERP map would advertise for this node against those that it listens on.

mod pin;

use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};

use socket2::{Domain, Socket, Type};

use super::listeners::Bound;
use super::settings::Config;
use crate::base::config::Problem;
use crate::ingress::stun;
use crate::server::listener::advertise::Advertise;
pub(super) use pin::{MapPin, log_map_entry};

/// The addresses to advertise, and the problems with them.
pub(super) struct Reach {
    /// `advertise`, without the addresses that are certainly unreachable.
    pub(super) listed: Advertise,
    /// Whether the DERP map lists STUN for this node.
    pub(super) lists_stun: bool,
    /// Warnings for the operator.
    pub(super) warnings: Vec<String>,
}

impl Reach {
    pub(super) fn new(config: &Config, bound: &Bound) -> Self {
        let mut reach =
            Self { listed: config.advertise.clone(), lists_stun: bound.get(stun::NAME).is_some(), warnings: Vec::new() };
        // If the advertised port is not the listener's, it belongs to a proxy, which may accept IPv6 although the node does not.
        let is_dialled = config.advertise.derp_port.is_none_or(|port| port == bound.derp.port());
        if is_dialled && !has_proxies(config) {
            reach.check_ipv6(bound.derp);
        }
        reach.check_stun(config, bound);
        reach.warnings.extend(undialable_mesh_address(config).map(|problem| problem.to_string()));
        reach
    }

    /// A fixed IPv6 address is unreachable if the listener accepts only IPv4.
    fn check_ipv6(&mut self, listener: SocketAddr) {
        let Ok(address) = self.listed.ipv6.parse::<Ipv6Addr>() else { return };
        if listener.is_ipv6() {
            return;
        }
        let remedy =
            format!("set derp.listen to [::]:{} to accept both IPv4 and IPv6, or set advertise.ipv6 = \"none\"", listener.port());
        if is_local_port_unused(address, listener.port()) {
            "none".clone_into(&mut self.listed.ipv6);
            self.warnings.push(format!(
                "advertise.ipv6: {address} is omitted from the DERP map because nothing listens on it: derp.listen is \
                 {listener}; {remedy}"
            ));
        } else {
            self.warnings.push(format!(
                "advertise.ipv6: the DERP map lists {address}, but derp.listen is {listener} and does not accept IPv6: {remedy}"
            ));
        }
    }

    fn check_stun(&mut self, config: &Config, bound: &Bound) {
        let Some(stun) = bound.get(stun::NAME) else { return };
        let addresses = [&self.listed.ipv4, &self.listed.ipv6].into_iter().filter_map(|address| address.parse::<IpAddr>().ok());
        let addresses: Vec<IpAddr> = addresses.collect();
        if stun.ip().is_loopback() && addresses.iter().any(|address| !address.is_loopback()) {
            self.lists_stun = false;
            self.warnings.push(format!(
                "stun.listen is {stun}, which clients can only reach through a proxy that hides their addresses, so STUN \
                 is omitted from the DERP map: listen on an address that clients reach directly, or set stun.listen = \"\""
            ));
        } else if let Some(address) = addresses.iter().find(|address| address.is_ipv6() && stun.is_ipv4())
            && config.advertise.stun_port.is_none_or(|port| port == stun.port())
        {
            self.warnings.push(format!(
                "stun.listen is {stun} and does not accept IPv6, but the DERP map lists {address}: listen on [::]:{} to \
                 accept both IPv4 and IPv6",
                stun.port()
            ));
        }
    }
}

/// Warns if the node advertises a wildcard mesh address, or a loopback one although a static seed is on another machine.
pub(super) fn undialable_mesh_address(config: &Config) -> Option<Problem> {
    let mesh = config.advertise.mesh.as_ref()?;
    if mesh.parse().is_ok_and(|address: SocketAddr| address.ip().to_canonical().is_unspecified()) {
        let message = format!("other nodes cannot dial {mesh}: set this node's own address or DNS name");
        return Some(Problem::new("advertise.mesh", message));
    }
    let seed = config.discovery.static_list.iter().find(|seed| is_loopback(mesh) && !is_loopback(seed))?;
    let message = format!("{mesh} is a loopback address, but the seed {seed} is not: set an address that other nodes can reach");
    Some(Problem::new("advertise.mesh", message))
}

/// Whether HOST:PORT is a loopback address or a name reserved for one (RFC 6761 section 6.3). Does not query DNS.
fn is_loopback(host_port: &str) -> bool {
    if let Ok(address) = host_port.parse::<SocketAddr>() {
        return address.ip().to_canonical().is_loopback();
    }
    let host = host_port.rsplit_once(':').map_or(host_port, |(host, _)| host);
    host.trim_end_matches('.').rsplit('.').next().is_some_and(|domain| domain.eq_ignore_ascii_case("localhost"))
}

/// Whether proxies are configured. They may serve addresses that the node does not.
fn has_proxies(config: &Config) -> bool {
    config.derp.plain_http_serves_derp || !config.http.trusted_proxies.is_empty() || !config.proxy_protocol.derp.is_empty()
}

/// Whether another program may accept the clients' connections. TCP passthrough shows only in the advertised port.
pub(super) fn may_be_proxied(config: &Config, bound: &Bound) -> bool {
    has_proxies(config) || config.advertise.derp_port.is_some_and(|port| port != bound.derp.port())
}

/// Whether a proxy is configured that presents its own certificate to clients.
pub(super) fn has_terminating_proxy(config: &Config) -> bool {
    config.derp.plain_http_serves_derp || !config.http.trusted_proxies.is_empty() || !config.proxy_protocol.plain_http.is_empty()
}

/// Whether `address` belongs to this machine and no program listens on `port` there. Sends nothing.
fn is_local_port_unused(address: Ipv6Addr, port: u16) -> bool {
    let is_own = || {
        let socket = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))?;
        // The route to a local address has that address as its source.
        socket.connect((address, port))?;
        Ok::<_, std::io::Error>(socket.local_addr()?.ip() == address)
    };
    let is_free = || {
        let socket = Socket::new(Domain::IPV6, Type::STREAM, None)?;
        socket.set_reuse_address(true)?;
        socket.bind(&SocketAddr::from((address, port)).into())
    };
    is_own().unwrap_or(false) && is_free().is_ok()
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn only_a_free_port_of_an_own_address_counts_as_nobody() {
        // On a host without IPv6, the check must not claim that the port is unused.
        let Ok(taken) = TcpListener::bind("[::1]:0") else { return assert!(!is_local_port_unused(Ipv6Addr::LOCALHOST, 443)) };
        let port = taken.local_addr().expect("bound").port();
        assert!(!is_local_port_unused(Ipv6Addr::LOCALHOST, port), "another program");
        drop(taken);
        assert!(is_local_port_unused(Ipv6Addr::LOCALHOST, port));
        assert!(!is_local_port_unused("2001:db8::1".parse().expect("an address"), port), "another machine's");
    }
}
