//! Computes the shortest routes between nodes over the mesh links that work.

use std::collections::{BTreeMap, BTreeSet};

use causeway_proto::id::NodeId;
use causeway_proto::packet::PATH_LEN_MAX;

/// For each node, the nodes that it can dial.
pub(crate) type Links = BTreeMap<NodeId, BTreeSet<NodeId>>;

/// For each node that is three or more hops away, within the hop limit: the neighbours at which the shortest routes to it begin.
///
/// Nearer nodes need no entry, because each neighbour's watch stream lists the nodes that it reaches.
pub(crate) fn distant_nodes(own: NodeId, links: &Links) -> BTreeMap<NodeId, BTreeSet<NodeId>> {
    let dialled_by = |node: &NodeId| links.get(node).into_iter().flatten().copied();
    let mut ring: BTreeMap<NodeId, BTreeSet<NodeId>> =
        dialled_by(&own).map(|neighbour| (neighbour, BTreeSet::from([neighbour]))).collect();
    let (mut nearer, mut distant) = (BTreeSet::from([own]), BTreeMap::new());
    for distance in 2..PATH_LEN_MAX {
        nearer.extend(ring.keys());
        let mut next: BTreeMap<NodeId, BTreeSet<NodeId>> = BTreeMap::new();
        for (node, first_hops) in &ring {
            for beyond in dialled_by(node).filter(|beyond| !nearer.contains(beyond)) {
                next.entry(beyond).or_default().extend(first_hops);
            }
        }
        if distance > 2 {
            distant.extend(next.clone());
        }
        ring = next;
    }
    distant
}

/// The members that `node` can dial, and that can dial it.
pub(crate) fn connected_with(node: NodeId, links: &Links) -> impl Iterator<Item = NodeId> {
    links
        .get(&node)
        .into_iter()
        .flatten()
        .copied()
        .filter(move |peer| links.get(peer).is_some_and(|dialled| dialled.contains(&node)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn links(pairs: &[(u64, u64)]) -> Links {
        let mut links = Links::new();
        for (from, to) in pairs {
            links.entry(NodeId(*from)).or_default().insert(NodeId(*to));
        }
        links
    }

    #[test]
    fn routes_are_shortest_follow_the_direction_of_links_and_end_at_the_hop_limit() {
        let links = links(&[(1, 2), (1, 3), (2, 4), (3, 4), (3, 9), (4, 5), (5, 6), (6, 7), (8, 5), (5, 1), (9, 4)]);
        let both = BTreeSet::from([NodeId(2), NodeId(3)]);
        assert_eq!(distant_nodes(NodeId(1), &links), BTreeMap::from([(NodeId(5), both.clone()), (NodeId(6), both)]));
    }

    #[test]
    fn a_link_that_works_one_way_connects_nobody() {
        let links = links(&[(1, 2), (1, 3), (2, 1)]);
        assert!(connected_with(NodeId(1), &links).eq([NodeId(2)]) && connected_with(NodeId(3), &links).next().is_none());
    }
}
