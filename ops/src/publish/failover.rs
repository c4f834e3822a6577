//! The failover map: each region lists its own nodes first, and then those of the other regions.
//!
//! A client tries a region's entries in order, so it moves on at once if its node refuses it. It keeps a connection to a silent
//! node for two minutes, unless the region changes.

use std::collections::BTreeMap;

use causeway_client::Endpoint;
use causeway_proto::derpmap::cross_listing::{is_substitute, substitutes};
use causeway_proto::derpmap::{DerpMap, Node, Region};
use causeway_proto::id::RegionId;

use super::source::Fetched;
use super::suffix::{add_suffix, without_suffixes};
use super::verify::server;

const SILENT: &str = "silent";

/// The fleet keeps such a region in its map for a while, with the nodes of others.
pub(super) fn is_retired(region: &Region) -> bool {
    region.nodes.iter().all(is_substitute)
}

pub(super) fn is_cross_listed(region: &Region) -> bool {
    region.nodes.iter().any(is_substitute) && !is_retired(region)
}

pub(super) fn add_substitutes(fetched: &Fetched) -> DerpMap {
    let mut own: BTreeMap<RegionId, Vec<Node>> = BTreeMap::new();
    for (id, region) in &fetched.map.regions {
        for node in region.nodes.iter().filter(|node| !is_substitute(node)) {
            own.entry(*id).or_default().push(node.clone());
        }
    }
    // A substitute may be drained, so a region needs two.
    let per_region = if own.len() <= 2 { 2 } else { 1 };
    let mut map = fetched.map.clone();
    for (id, region) in &mut map.regions {
        if !fetched.fixed_regions.contains(id) && !is_cross_listed(region) {
            let mut missing = substitutes(*id, &own, per_region);
            // A retired region has some already.
            missing.retain(|node| region.nodes.iter().all(|listed| listed.name != node.name));
            region.nodes.extend(missing);
        }
    }
    map
}

pub(super) fn remove_substitutes(fetched: &Fetched) -> DerpMap {
    let mut map = fetched.map.clone();
    for (id, region) in &mut map.regions {
        if !fetched.fixed_regions.contains(id) && is_cross_listed(region) {
            region.nodes.retain(|node| !is_substitute(node));
        }
    }
    map
}

/// This applies to every region, because clients may be connected to a substitute. The entries are also renamed: otherwise a
/// region in which they are last already would not change, and its clients would not reconnect.
pub(super) fn move_last(map: &mut DerpMap, silent: &[Endpoint]) {
    let is_silent = |node: &Node| server(node).is_some_and(|server| silent.contains(&server));
    for region in map.regions.values_mut() {
        region.nodes.sort_by_key(is_silent);
        for node in region.nodes.iter_mut().filter(|node| is_silent(node)) {
            add_suffix(node, SILENT);
        }
    }
}

/// The nodes that [`move_last`] has moved.
#[cfg(any(target_os = "linux", test))]
pub(super) fn silent_in(map: &DerpMap) -> Vec<Endpoint> {
    super::verify::nodes(map).filter(|node| super::suffix::has_suffix(node, SILENT)).filter_map(server).collect()
}

/// Stands in for the fleet's map if the link starts while the fleet has no quorum. It has exactly the entries of `written`.
pub(super) fn recover(written: &DerpMap) -> Fetched {
    let mut written = without_suffixes(written);
    let mut fixed_regions = Vec::new();
    for (id, region) in &mut written.regions {
        if !is_cross_listed(region) {
            fixed_regions.push(*id);
        }
        let others: Vec<Node> = region.nodes.extract_if(.., |node| is_substitute(node)).collect();
        region.nodes.sort_by(|a, b| a.name.cmp(&b.name));
        region.nodes.extend(others);
    }
    Fetched { map: written, fixed_regions, ..Fetched::default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::publish::testing::{entries, map};

    fn fetched(text: &str) -> Fetched {
        Fetched { map: map(text), ..Fetched::default() }
    }

    #[test]
    fn each_region_lists_the_others_after_its_own_nodes() {
        for (fleet, expected) in [
            ("a", "a"),
            ("a | b | c", "a b@901 c@901 | b c@902 a@902 | c a@903 b@903"),
            ("a | b c d", "a b@901 c@901 | b c d a@902"),
            ("a | balanced@902", "a balanced@902@901 | balanced@902 a@902"),
        ] {
            let failover = add_substitutes(&fetched(fleet));
            assert_eq!((entries(&failover).as_str(), failover.validate()), (expected, Ok(())));
            assert_eq!(entries(&remove_substitutes(&recover(&failover))), fleet);
        }
    }

    #[test]
    fn a_retired_region_keeps_two_substitutes() {
        let failover = add_substitutes(&fetched("a b | a@902"));
        assert_eq!(entries(&failover), "a b | a@902 b@902");
        assert_eq!(remove_substitutes(&recover(&failover)), failover);
    }

    #[test]
    fn a_region_keeps_the_mode_that_the_operator_has_set() {
        let fetched = Fetched { fixed_regions: vec![RegionId(901), RegionId(902)], ..fetched("a | b a@902 | c") };
        assert_eq!(entries(&add_substitutes(&fetched)), "a | b a@902 | c a@903 b@903");
        assert_eq!(remove_substitutes(&fetched), fetched.map);
    }

    #[test]
    fn a_silent_node_moves_last_and_a_restarted_link_can_move_it_back() {
        let mut failover = add_substitutes(&fetched("a | b | c"));
        let silent = Vec::from_iter(server(&failover.regions[&RegionId(901)].nodes[0]));
        move_last(&mut failover, &silent);
        assert_eq!(entries(&failover), "b@901 c@901 a~silent | b c@902 a@902~silent | c b@903 a@903~silent");

        let mut recovered = add_substitutes(&recover(&failover));
        assert_eq!(entries(&recovered), "a b@901 c@901 | b c@902 a@902 | c b@903 a@903");
        move_last(&mut recovered, &silent_in(&failover));
        assert_eq!(recovered, failover);
    }
}
