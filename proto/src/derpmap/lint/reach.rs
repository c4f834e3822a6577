//! Finds addresses in a map that are not reachable from the internet.

use std::net::{IpAddr, Ipv4Addr};

use super::{Findings, Level, address_of};
use crate::derpmap::Node;

/// Domains that are reserved, and never name a host on the internet (RFC 6761).
const TEST_DOMAINS: [&str; 2] = ["test", "localhost"];

pub(super) fn check(node: &Node, path: &str, findings: &mut Findings) {
    // Test maps use local addresses on purpose.
    let for_tests = node.insecure_for_tests || node.host_name.rsplit('.').next().is_some_and(|last| TEST_DOMAINS.contains(&last));
    let level = if for_tests { Level::Note } else { Level::Warning };
    let fixed = [("IPv4", address_of(node.ipv4())), ("IPv6", address_of(node.ipv6()))];
    let by_name = fixed.iter().any(|(_, address)| *address == Some(None));
    let name = node.host_name.parse().ok().filter(|_| by_name);
    let addresses = fixed.into_iter().filter_map(|(field, address)| Some((field, address??)));
    for (field, address) in addresses.chain(name.map(|address| ("HostName", address))) {
        let Some(who) = who_reaches(address) else { continue };
        let advice = if field == "HostName" {
            "use a DNS name or an address that all clients can reach"
        } else {
            "use an address that all clients can reach, or leave it empty to use DNS"
        };
        findings.add(level, format!("{path}.{field}"), format!("`{address}` is reachable only from {who}"), advice);
    }
}

/// Describes from where a local or private address is reachable. Returns `None` for any other address.
fn who_reaches(address: IpAddr) -> Option<&'static str> {
    match address.to_canonical() {
        address if address.is_loopback() => Some("the relay's own machine"),
        IpAddr::V4(address) if address.is_private() => Some("the relay's private network"),
        IpAddr::V4(address) if address.is_link_local() => Some("the relay's local link"),
        IpAddr::V4(address) if is_shared(address) => Some("its tailnet or from behind its provider's NAT"),
        IpAddr::V6(address) if address.is_unique_local() => Some("the relay's private network"),
        IpAddr::V6(address) if address.is_unicast_link_local() => Some("the relay's local link"),
        IpAddr::V4(_) | IpAddr::V6(_) => None,
    }
}

/// 100.64.0.0/10, which carrier-grade NAT and tailnets use.
const fn is_shared(address: Ipv4Addr) -> bool {
    matches!(address.octets(), [100, 64..=127, ..])
}
