//! Compares the DERP map entries that clients hold with the fleet's current ones.

use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use causeway_control::ProbeTarget;
use causeway_control::{Status, derp_map_entry};
use causeway_proto::checks::{Code, Finding};
use causeway_proto::derpmap::{DerpMap, Node, NodeAddress};
use causeway_proto::id::NodeId;
use causeway_rpc::v1;

use super::failover::Relay;
use super::proxies::proxy_of;

/// Whether a client that holds the entry `held` reaches the relay whose entry is now `current`. Names and regions do not matter.
pub(crate) fn leads_to(held: &Node, current: &Node) -> bool {
    !held.stun_only
        && !current.stun_only
        && held.host_name.eq_ignore_ascii_case(&current.host_name)
        && held.derp_port() == current.derp_port()
        && held.cert_name == current.cert_name
        && is_absent_or_right(&held.ipv4(), &current.ipv4())
        && is_absent_or_right(&held.ipv6(), &current.ipv6())
}

/// Like [`leads_to`], but also accepts the node's other entries that still work: its direct port that bypasses a proxy, and
/// entries from before a configuration change.
pub(crate) fn leads_to_node(held: &Node, node: &ProbeTarget) -> bool {
    leads_to(held, &node.entry) || node.previous_entries.iter().any(|previous| leads_to(held, previous))
}

/// Whether `entry` has disabled the IP family of a client at `address`. That client may or may not have the other family too.
pub(crate) fn lacks_family_of(entry: &Node, address: IpAddr) -> bool {
    if address.to_canonical().is_ipv4() { entry.ipv4() == NodeAddress::Disabled } else { entry.ipv6() == NodeAddress::Disabled }
}

fn is_absent_or_right<A: PartialEq>(held: &NodeAddress<A>, current: &NodeAddress<A>) -> bool {
    !matches!(held, NodeAddress::Fixed(_)) || held == current
}

pub(crate) fn relays(map: &DerpMap) -> impl Iterator<Item = &Node> {
    map.regions.values().flat_map(|region| &region.nodes).filter(|node| !node.stun_only)
}

/// The fleet's current entries, with which the map of a `causeway link` is compared.
#[derive(Default)]
pub(super) struct FleetEntries {
    pub(super) map: Arc<DerpMap>,
    /// The entries of all members, including those that `map` does not list.
    pub(super) members: Vec<Node>,
}

impl FleetEntries {
    /// Whether the map `written` leads to the same relays as the fleet's.
    ///
    /// `causeway link` may repeat and reorder entries, and add the direct port of a relay behind a proxy. A failover map also
    /// keeps members that the fleet's map does not list.
    pub(super) fn match_map(&self, written: &DerpMap, is_failover_map: bool) -> bool {
        let allowed = || relays(&self.map).chain(self.members.iter().filter(|_| is_failover_map));
        let is_allowed = |held: &Node| allowed().any(|current| leads_to(held, current));
        relays(&self.map).all(|current| relays(written).any(|held| leads_to(held, current)))
            && relays(written).all(|held| is_allowed(held) || proxy_of(held, written).is_some_and(is_allowed))
    }
}

/// The nodes that accept clients, whether or not the DERP map lists them.
pub(super) fn in_service(status: &Status, cluster: &v1::ClusterStatus, findings: &[Finding]) -> Vec<Relay> {
    let targets = status.probe_targets();
    let relay = |summary: &v1::NodeSummary| {
        let record = summary.node.as_ref()?;
        let id = NodeId(record.node_id);
        let target = targets.iter().find(|target| target.node == id)?;
        let has_broken_link = findings.iter().any(|finding| finding.code == Code::LinkDown && finding.node == Some(id));
        let availability = summary.availability();
        let is_serving = availability.works() && availability != v1::Availability::Maintenance;
        let facts = status.relay_facts_of(id).unwrap_or_default();
        let used_families = [facts.has_ipv4_clients, facts.has_ipv6_clients];
        let Node { host_name, ipv4, ipv6, .. } = &target.entry;
        let is_ipv6 = |address: &String| address.parse::<Ipv6Addr>().is_ok();
        let has_ipv6 =
            is_ipv6(ipv6) || is_ipv6(host_name) || used_families[1] || summary.proofs().any(|proof| proof == v1::Proof::Ipv6);
        is_serving.then(|| Relay {
            used_families,
            // Nearly every name has an IPv4 address.
            families: [ipv4 != "none" && !is_ipv6(host_name), has_ipv6],
            name: record.name.clone(),
            entries: derp_map_entry(record)
                .into_iter()
                .chain([target.entry.clone()])
                .chain(target.previous_entries.clone())
                .collect(),
            host: status.host_of(id),
            can_take_over: availability.takes_clients() && target.is_open && !has_broken_link,
        })
    };
    cluster.nodes.iter().filter_map(relay).collect()
}
