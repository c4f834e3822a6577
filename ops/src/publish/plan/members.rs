//! Keeps the entries and regions that the fleet's own map drops after its grace time.
//!
//! In a failover map, clients pass over an entry that is down. Removing it, and adding it again, would change every region twice.

use std::collections::BTreeSet;

use crate::publish::fleet::{Fleet, may_use};
use crate::publish::map::{Entry, Kind, Map, is_public_id};

/// The fleet's map with its unlisted members, and with the regions that may still be a client's home. Those have no entries yet.
///
/// A node before 0.5.0 does not name the members, so its map stays as it is.
pub(super) fn with_unlisted(fleet: &Fleet, published: &Map) -> Map {
    let mut map = fleet.map.clone();
    if fleet.relays.is_empty() {
        return map;
    }
    for entry in fleet.unlisted(published) {
        let Some(old) = published.regions.get(&entry.node.region_id) else { continue };
        let region = map.regions.entry(old.id()).or_default();
        if region.is_retired() {
            *region = old.with_entries(Vec::new());
        }
        // With its proxy, if it has one.
        region.entries.extend(old.entries.iter().filter(|old| old.relay == entry.relay && !old.is_stun_copy()).cloned());
        region.entries.sort_by_key(Entry::name);
    }
    // Removing a region is not worth a map change of its own.
    let changes_anyway = own_names(&map) != own_names(published);
    // The fleet has not retired a region that may be Tailscale's.
    for old in published.regions_of(Kind::Fleet).filter(|old| !is_public_id(old.id()) && !fleet.fixed_regions.contains(&old.id()))
    {
        let may_be_home = old.entries.iter().any(|entry| may_use(&fleet.clients_of(&entry.relay), old, entry));
        if may_be_home || !changes_anyway {
            let mut retired = old.with_entries(Vec::new());
            retired.labels.no_measure_no_home = true;
            map.regions.entry(old.id()).or_insert(retired);
        }
    }
    map
}

fn own_names(map: &Map) -> BTreeSet<&str> {
    map.own_entries().filter(|entry| !is_public_id(entry.node.region_id)).map(|entry| entry.relay.as_str()).collect()
}
