//! Chooses which nodes a node probes.

use std::net::IpAddr;

use causeway_control::ProbeTarget;
use causeway_proto::id::{NodeId, RegionId};

/// Returns this node and up to three other running nodes. A drain does not change the choice.
pub(super) fn choose(all: &[ProbeTarget], own: NodeId) -> Vec<NodeId> {
    let mut ring: Vec<_> = all.iter().filter(|target| target.is_running).map(|target| (target.region, target.node)).collect();
    ring.sort_unstable();
    let (regions, nodes): (Vec<RegionId>, Vec<NodeId>) = ring.into_iter().unzip();
    let Some(own) = nodes.iter().position(|node| *node == own) else { return Vec::new() };
    opposite(&regions, own).chain([own]).map(|index| nodes[index]).collect()
}

/// Whether only `target` can answer at its DERP map entry. Nodes behind a load balancer share an entry, and a rebuilt machine
/// inherits its predecessor's.
pub(super) fn is_unambiguous(all: &[ProbeTarget], target: &ProbeTarget) -> bool {
    let ours = &target.entry;
    let is_same_ip = |one: &str, other: &str| one == other && one.parse::<IpAddr>().is_ok();
    !all.iter().filter(|other| other.node != target.node).map(|other| &other.entry).any(|theirs| {
        theirs.derp_port == ours.derp_port
            && (theirs.host_name == ours.host_name
                || is_same_ip(&theirs.ipv4, &ours.ipv4)
                || is_same_ip(&theirs.ipv6, &ours.ipv6))
    })
}

/// The positions that the node at `own` probes, in a ring of nodes that is sorted by their `regions`.
///
/// All nodes use the same three offsets, so each node is probed by three others. An offset leads out of a region if it is at
/// least the region's size in both directions around the ring. Within that limit the offsets are spread, to reach several
/// regions.
fn opposite(regions: &[RegionId], own: usize) -> impl Iterator<Item = usize> + use<> {
    let (nodes, half) = (regions.len(), regions.len() / 2);
    let largest_region = regions.chunk_by(PartialEq::eq).map(<[_]>::len).max().unwrap_or(0);
    let spread = (nodes / 4).min(half.saturating_sub(largest_region)).max(1);
    let steps = [half.saturating_sub(spread), half, half + spread];
    steps.into_iter().filter(move |step| (1..nodes).contains(step)).map(move |step| (own + step) % nodes)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn every_node_is_probed_by_three_others_and_from_other_regions(sizes in prop::collection::vec(1..12_usize, 1..16)) {
            let regions: Vec<RegionId> = sizes.iter().zip(1..).flat_map(|(size, id)| vec![RegionId(id); *size]).collect();
            let (nodes, mut probers) = (regions.len(), vec![BTreeSet::new(); regions.len()]);
            for own in 0..nodes {
                prop_assert!(opposite(&regions, own).count() <= 3);
                for target in opposite(&regions, own) {
                    prop_assert!(target != own && probers[target].insert(own));
                }
            }
            for (target, probers) in probers.iter().enumerate() {
                prop_assert_eq!(probers.len(), 3.min(nodes - 1));
                let elsewhere = regions.iter().filter(|region| **region != regions[target]).count();
                let from_elsewhere = probers.iter().filter(|prober| regions[**prober] != regions[target]).count();
                // A region with most of the nodes has to probe itself.
                prop_assert!(elsewhere * 2 < nodes || from_elsewhere >= 2.min(elsewhere));
            }
        }
    }
}
