//! Which nodes a node probes, and by which entries of the DERP map.

use causeway_control::{Status, balancer_entry};
use causeway_proto::checks::Code;
use causeway_proto::derpmap::{DerpMap, Node};
use causeway_proto::id::{NodeId, RegionId};
use causeway_rpc::wire::v1;

/// What `cluster status` says of a node that turns clients away, or is about to.
const NOT_SERVING: [Code; 4] = [Code::NodeMaintenance, Code::NodeNotServing, Code::CertificateUnusable, Code::MeshKeyWrong];

/// One run of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Process {
    pub(super) node: NodeId,
    pub(super) epoch: u64,
}

#[derive(Debug)]
pub(super) struct Target {
    pub(super) process: Process,
    pub(super) entry: Node,
    /// Where a login at `entry` may arrive: at the target, or at any node behind its balancer.
    pub(super) servers: Vec<Process>,
}

/// The targets of this node. It has none while it serves no clients itself, because the others then do not count on it.
pub(super) fn choose(status: &Status, map: &DerpMap) -> Vec<Target> {
    let (cluster, findings) = status.cluster_with_findings();
    let is_serving = |node: NodeId| {
        !cluster.leases.iter().any(|lease| lease.node_id == node.0)
            && !findings.iter().any(|finding| finding.node == Some(node) && NOT_SERVING.contains(&finding.code))
    };
    let listed = cluster.nodes.iter().filter(|summary| summary.heard).filter_map(|summary| {
        let record = summary.node.as_ref()?;
        let process = Process { node: NodeId(record.node_id), epoch: summary.epoch };
        Some((region_of(record), process, entry_of(map, record)?))
    });
    let mut ring: Vec<_> = listed.filter(|(_, process, _)| is_serving(process.node)).collect();
    ring.sort_by_key(|(region, process, _)| (*region, process.node));
    let Some(own) = ring.iter().position(|(_, process, _)| process.node == status.own()) else { return Vec::new() };
    let regions: Vec<RegionId> = ring.iter().map(|(region, ..)| *region).collect();
    let target = |index: usize| {
        let (_, process, entry) = ring[index];
        let servers = ring.iter().filter(|(.., other)| other.name == entry.name).map(|(_, process, _)| *process).collect();
        Target { process, entry: entry.clone(), servers }
    };
    opposite(&regions, own).map(target).collect()
}

/// The places that the node at `own` probes, in a ring of nodes that is sorted by their `regions`.
///
/// All nodes take the same three steps, so each is probed by three. A step leaves every region that is no longer than the step,
/// in either direction; within that limit the steps are spread, to reach several regions.
fn opposite(regions: &[RegionId], own: usize) -> impl Iterator<Item = usize> + use<> {
    let (nodes, half) = (regions.len(), regions.len() / 2);
    let largest_region = regions.chunk_by(PartialEq::eq).map(<[_]>::len).max().unwrap_or(0);
    let spread = (nodes / 4).min(half.saturating_sub(largest_region)).max(1);
    let steps = [half.saturating_sub(spread), half, half + spread];
    steps.into_iter().filter(move |step| (1..nodes).contains(step)).map(move |step| (own + step) % nodes)
}

fn region_of(record: &v1::NodeRecord) -> RegionId {
    RegionId(record.region.as_ref().map_or(0, |region| region.id))
}

/// The entry by which clients reach a node: its own, or that of its balancer. Cross-listed copies have other names, and no STUN.
fn entry_of<'a>(map: &'a DerpMap, record: &v1::NodeRecord) -> Option<&'a Node> {
    let own = map.regions.values().flat_map(|region| &region.nodes).find(|node| node.name == record.name);
    // A single-region map lists the whole fleet under one ID, beside the former regions, which are no homes any more.
    let mut homes = map.regions.values().filter(|region| !region.no_measure_no_home);
    let single = homes.next().filter(|_| homes.next().is_none()).map(|region| region.region_id);
    let is_relay = record.relay.as_ref().is_some_and(|relay| !relay.stun_only);
    let balancer = [Some(region_of(record)), single].into_iter().flatten().find_map(|region| balancer_entry(map, region));
    own.or(balancer.filter(|_| is_relay))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use causeway_proto::derpmap::Region;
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

    #[test]
    fn a_node_is_probed_by_its_own_entry_or_its_balancer() {
        let entry = |regions: &[(u64, &[&str])], stun_only: bool| {
            let mut map = DerpMap::default();
            for &(id, names) in regions {
                let nodes: Vec<Node> = names.iter().map(|name| Node { name: (*name).to_owned(), ..Node::default() }).collect();
                let no_measure_no_home = names.iter().all(|name| name.matches('@').count() == 2);
                let region = Region { region_id: RegionId(id), nodes, no_measure_no_home, ..Region::default() };
                map.regions.insert(RegionId(id), region);
            }
            let record = v1::NodeRecord {
                name: "b-1".to_owned(),
                region: Some(v1::Region { id: 2, ..v1::Region::default() }),
                relay: Some(v1::RelayEndpoint { stun_only, ..v1::RelayEndpoint::default() }),
                ..v1::NodeRecord::default()
            };
            entry_of(&map, &record).map(|node| node.name.clone()).unwrap_or_default()
        };
        assert_eq!(entry(&[(1, &["a-1", "b-1@1"]), (2, &["b-1", "a-1@2"])], false), "b-1");
        assert_eq!(entry(&[(1, &["balanced@1"]), (2, &["balanced@2"])], false), "balanced@2");
        assert_eq!(entry(&[(9, &["a-1", "b-1"])], true), "b-1");
        assert_eq!(entry(&[(2, &["balanced@9@2"]), (9, &["balanced@9"])], false), "balanced@9");
        assert_eq!(entry(&[(1, &["balanced@1"]), (2, &["b-2"])], false), "", "it is not listed");
        assert_eq!(entry(&[(2, &["balanced@2"])], true), "", "it serves only STUN, and is not behind the balancer");
    }
}
