//! Which nodes and regions a failover map has, and the order of a region's own nodes.

use std::collections::BTreeSet;

use crate::publish::fleet::{Fleet, may_use};
use crate::publish::map::{Entry, Kind, Map, Region, Role, is_public_id};

pub(super) fn of_failover_map(fleet: &Fleet, published: &Map) -> Map {
    let mut map = with_unlisted(fleet, published);
    for region in map.regions.values_mut().filter(|region| !fleet.fixed_regions.contains(&region.id())) {
        move_back_link_server(region, fleet, published.regions.get(&region.id()));
    }
    map
}

/// Moves the node that shares a server with `causeway link` behind the region's other own nodes.
///
/// If that server loses power, nothing can send a new map, and the node's clients wait two minutes. A node that comes last has no
/// clients. The fleet reports such a node only while it is in service, so it stays last until the fleet reports another one.
fn move_back_link_server(region: &mut Region, fleet: &Fleet, published: Option<&Region>) {
    let is_named = |entry: &Entry| entry.role == Role::Own && fleet.beside_link.contains(&entry.relay);
    let former = published.and_then(Region::listed_last).filter(|_| !region.entries.iter().any(is_named));
    region
        .entries
        .sort_by_key(|entry| (entry.role != Role::Own, is_named(entry) || former.is_some_and(|old| old.is_version_of(entry))));
}

/// The fleet's map, plus the members that it no longer lists, and the regions that may still be a client's home. Those regions
/// have no entries yet.
///
/// Clients skip an entry that is down, whereas removing it and adding it again would change every region twice. Releases before
/// 0.5.0 do not report the members, so their map is used as it is.
fn with_unlisted(fleet: &Fleet, published: &Map) -> Map {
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
        // Copy all of the relay's entries, including that of its proxy if it has one.
        region.entries.extend(old.entries.iter().filter(|old| old.relay == entry.relay && !old.is_copy()).cloned());
        region.entries.sort_by_key(Entry::name);
    }
    // Removing a region is not worth a map change of its own.
    let changes_anyway = own_names(&map) != own_names(published);
    // Skip the IDs that may belong to Tailscale's public regions, because the fleet has not retired those.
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

pub(super) fn own_names(map: &Map) -> BTreeSet<&str> {
    map.own_entries().filter(|entry| !is_public_id(entry.node.region_id)).map(|entry| entry.relay.as_str()).collect()
}
