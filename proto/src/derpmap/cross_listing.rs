//! Adds nodes of other regions to a region's node list, so that clients can fail over to them. These substitutes are named
//! `NAME@REGION`.

use std::collections::{BTreeMap, BTreeSet};

use super::Node;
use crate::id::RegionId;

/// Maximum number of substitutes in a region. A client gives up after 10 s, which is enough to try six nodes that do not answer.
pub const SUBSTITUTES_MAX: usize = 32;

/// Separates an entry's name from a suffix that `causeway link` may append to it.
pub const SUFFIX_SEPARATOR: char = '~';

/// The RTT that a relay reports to every region while its egress budget is spent, which makes it each region's last substitute.
#[doc(hidden)]
pub const RTT_MS_BUDGET_SPENT: u32 = u32::MAX;

/// The name of the entry that stands for all nodes of a balanced region.
#[must_use]
pub fn balancer_name(region: RegionId) -> String {
    format!("balanced@{region}")
}

/// Whether the entry belongs to another region than the one that lists it.
#[must_use]
pub fn is_substitute(node: &Node) -> bool {
    node.name.contains('@') && node.name != balancer_name(node.region_id)
}

/// The substitutes for region `id`, given each region's own entries: the first relay of each other region, then the second, up
/// to `per_region`.
///
/// Regions follow in the order of their IDs from `id` on, which spreads the load of a failover. Substitutes have no STUN, so
/// that clients do not take their latency for this region's.
#[must_use]
pub fn substitutes(id: RegionId, own: &BTreeMap<RegionId, Vec<Node>>, per_region: usize) -> Vec<Node> {
    let mut names: BTreeSet<String> = own.values().flatten().map(|node| node.name.clone()).collect();
    let others = || own.range(id..).chain(own.range(..id)).filter(move |(other, _)| **other != id);
    let rounds = (0..per_region)
        .flat_map(|round| others().filter_map(move |(_, nodes)| nodes.iter().filter(|node| !node.stun_only).nth(round)));
    let renamed = rounds.map(|node| Node { name: format!("{}@{id}", node.name), region_id: id, stun_port: -1, ..node.clone() });
    renamed.filter(|node| names.insert(node.name.clone())).take(SUBSTITUTES_MAX).collect()
}
