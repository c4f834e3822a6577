//! The failover map: each region lists its own nodes first, and then those of the other regions. No I/O.
//!
//! A client tries a region's entries in order, so it moves on at once if its node refuses it. Any change to a region makes all its
//! clients reconnect, so each stage keeps what the written map has unless there is a reason to change it.

mod distance;
pub(crate) mod faults;
pub(crate) mod members;
pub(crate) mod stun;

use std::collections::BTreeMap;

use causeway_proto::derpmap::cross_listing::{is_substitute, substitutes};
use causeway_proto::derpmap::{DerpMap, Node, Region};
use causeway_proto::id::RegionId;

use super::own_port::is_proxy;
use super::source::Fetched;
use super::suffix::{relay_name, without_suffixes};

/// The fleet keeps such a region in its map for a while, with the nodes of others.
pub(crate) fn is_retired(region: &Region) -> bool {
    region.nodes.iter().all(is_substitute)
}

pub(crate) fn is_cross_listed(region: &Region) -> bool {
    region.nodes.iter().any(|node| is_substitute(node) && !is_proxy(node)) && !is_retired(region)
}

/// Empty if `map` has no such region.
pub(crate) fn entries_of(map: &DerpMap, id: RegionId) -> &[Node] {
    map.regions.get(&id).map_or(&[], |region| &region.nodes)
}

pub(crate) fn own_entries(map: &DerpMap) -> BTreeMap<RegionId, Vec<Node>> {
    let mut own: BTreeMap<RegionId, Vec<Node>> = BTreeMap::new();
    for (id, region) in &map.regions {
        for node in region.nodes.iter().filter(|node| !is_substitute(node)) {
            own.entry(*id).or_default().push(node.clone());
        }
    }
    own
}

/// A published map with the fleet's entry names, and without STUN copies.
pub(crate) fn in_fleets_terms(published: &DerpMap) -> DerpMap {
    let mut map = without_suffixes(published);
    for region in map.regions.values_mut() {
        region.nodes.retain(|node| !stun::is_copy(node));
    }
    map
}

pub(crate) fn add_substitutes(fetched: &Fetched, written: &DerpMap) -> DerpMap {
    let own = own_entries(&fetched.map);
    // A substitute may be drained, so a region needs two.
    let per_region = if own.len() <= 2 { 2 } else { 1 };
    let mut map = fetched.map.clone();
    for (id, region) in &mut map.regions {
        if !fetched.fixed_regions.contains(id) && !is_cross_listed(region) {
            // A retired region has some already.
            region.nodes.retain(|node| !is_substitute(node));
            let rtt_ms = |entry: &Node| distance::rtt_ms(relay_name(entry), *id, &own, &fetched.relays);
            region.nodes.extend(distance::nearest_first(substitutes(*id, &own, per_region), entries_of(written, *id), rtt_ms));
        }
    }
    map
}

pub(crate) fn remove_substitutes(fetched: &Fetched) -> DerpMap {
    let mut map = fetched.map.clone();
    for (id, region) in &mut map.regions {
        if !fetched.fixed_regions.contains(id) && is_cross_listed(region) {
            region.nodes.retain(|node| !is_substitute(node));
        }
    }
    map
}

/// Stands in for the fleet's map if the link starts while the fleet has no quorum. It has exactly the relays of `written`.
pub(crate) fn recover(written: &DerpMap) -> Fetched {
    let mut written = in_fleets_terms(written);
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
