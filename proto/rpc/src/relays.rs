//! The nodes' DERP ports: which ones invitations, tokens and tunnels name, and which ones conflict.

use std::collections::BTreeSet;
use std::net::IpAddr;

use causeway_proto::derpmap::DERP_PORT_DEFAULT;
use causeway_proto::tx3::{Place, Stack};

use crate::v1;

/// Returns the DERP ports of `nodes`, ordered so that any prefix is diverse: one node of each region comes first, and names
/// alternate with IP addresses. A name outlives an address, but may not be in the user's DNS.
pub fn derp_ports<'a>(nodes: impl IntoIterator<Item = &'a v1::NodeRecord>) -> Vec<Place> {
    let (mut regions, mut ranked) = (BTreeSet::new(), Vec::new());
    for node in nodes {
        if let Some(relay) = node.relay.as_ref().filter(|relay| !relay.stun_only) {
            ranked.push((!regions.insert(node.region.as_ref().map(|region| region.id)), name_and_address(relay)));
        }
    }
    ranked.sort_by_key(|(is_repeat, _)| *is_repeat);
    let mut places = Vec::new();
    for round in 0..2 {
        for (index, (_, forms)) in ranked.iter().enumerate() {
            let form = forms.iter().cycle().nth(index % 2 + round).filter(|form| !places.contains(*form));
            places.extend(form.cloned());
        }
    }
    places
}

fn name_and_address(relay: &v1::RelayEndpoint) -> Vec<Place> {
    let port = u16::try_from(relay.derp_port).ok().filter(|port| *port != 0).unwrap_or(DERP_PORT_DEFAULT);
    let address = [&relay.ipv4, &relay.ipv6].into_iter().find_map(|address| address.parse::<IpAddr>().ok());
    let is_local = address.is_some_and(|address| address.is_loopback());
    let hosts = [(!is_local).then(|| relay.host_name.clone()), address.map(|address| address.to_string())];
    hosts.iter().flatten().filter_map(|host| Place::new(Stack::Relay, host, port).ok()).collect()
}

/// Whether clients reach one listener by the entries of both nodes, but expect different certificates there.
#[must_use]
pub fn pins_conflict(one: &v1::NodeRecord, other: &v1::NodeRecord) -> bool {
    let (Some(one), Some(other)) = (&one.relay, &other.relay) else { return false };
    let hosts = [&other.host_name, &other.ipv4, &other.ipv6];
    let is_shared = |host: &String| !matches!(host.as_str(), "" | "none") && hosts.contains(&host);
    one.derp_port == other.derp_port
        && one.cert_name != other.cert_name
        && [&one.host_name, &one.ipv4, &one.ipv6].into_iter().any(is_shared)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regions_and_forms_alternate() {
        let node = |(name, id, ipv4): (&str, u64, &str)| v1::NodeRecord {
            region: Some(v1::Region { id, ..Default::default() }),
            relay: Some(v1::RelayEndpoint {
                host_name: name.to_owned(),
                ipv4: ipv4.to_owned(),
                stun_only: name == "stun",
                ..Default::default()
            }),
            ..Default::default()
        };
        let nodes = [("a-1", 1, "192.0.2.1"), ("a-2", 1, ""), ("stun", 2, ""), ("b-1", 2, "192.0.2.2")].map(node);
        let hosts = |nodes: &[_]| derp_ports(nodes).iter().map(Place::host).collect::<Vec<_>>().join(" ");
        assert_eq!(hosts(&nodes), "a-1 192.0.2.2 a-2 192.0.2.1 b-1");
        assert_eq!(hosts(&nodes[..1]), "a-1 192.0.2.1");
    }
}
