//! Keeps the entries and regions that the fleet's own map drops after its grace time.
//!
//! In a failover map, clients pass over an entry that is down. Removing it, and adding it again, would change every region twice.

use std::collections::BTreeSet;

use causeway_proto::derpmap::cross_listing::is_substitute;
use causeway_proto::derpmap::{DerpMap, Node, Region};

use super::faults::{clients_of, is_used};
use super::is_retired;
use crate::publish::previous::other_regions::is_same_server;
use crate::publish::previous::source::Fetched;
use crate::publish::previous::suffix::relay_name;
use crate::publish::previous::verify::nodes;

/// Regions with lower IDs may be Tailscale's, which the fleet has not retired.
const FIRST_CUSTOM_ID: u64 = 900;

/// The entries of `written` whose nodes are still members, but which the fleet does not list.
pub(crate) fn unlisted<'a>(fetched: &Fetched, written: &'a DerpMap) -> Vec<&'a Node> {
    let is_replaced = |old: &Node| {
        nodes(&fetched.map)
            .any(|node| node.name == old.name || (is_same_server(node, old) && node.derp_port() == old.derp_port()))
    };
    let is_member = |old: &Node| fetched.relays.contains_key(&old.name) && !fetched.fixed_regions.contains(&old.region_id);
    nodes(written).filter(|old| is_member(old) && !is_replaced(old)).collect()
}

/// Adds the [`unlisted`] entries to the fleet's map, and the regions that may still be a client's home. Those have no entries yet.
///
/// A node before 0.5.0 does not name the members, so its map stays as it is.
pub(crate) fn keep(fetched: &Fetched, written: &DerpMap) -> Fetched {
    let mut kept = fetched.clone();
    if fetched.relays.is_empty() {
        return kept;
    }
    for entry in unlisted(fetched, written) {
        let Some(old) = written.regions.get(&entry.region_id) else { continue };
        let region = kept.map.regions.entry(entry.region_id).or_default();
        if is_retired(region) {
            *region = Region { nodes: Vec::new(), ..old.clone() };
        }
        region.nodes.extend(old.nodes.iter().filter(|node| relay_name(node) == entry.name).cloned());
        region.nodes.sort_by(|a, b| a.name.cmp(&b.name));
    }
    // Removing a region is not worth a map change of its own.
    let changes_anyway = own_names(&kept.map) != own_names(written);
    for (id, old) in written.regions.iter().filter(|(id, _)| id.0 >= FIRST_CUSTOM_ID && !fetched.fixed_regions.contains(id)) {
        let may_be_home = old.nodes.iter().any(|entry| is_used(old, entry, &clients_of(fetched, relay_name(entry))));
        if may_be_home || !changes_anyway {
            let retired = || Region { no_measure_no_home: true, nodes: Vec::new(), ..old.clone() };
            kept.map.regions.entry(*id).or_insert_with(retired);
        }
    }
    kept
}

fn own_names(map: &DerpMap) -> BTreeSet<&str> {
    nodes(map).filter(|node| node.region_id.0 >= FIRST_CUSTOM_ID && !is_substitute(node)).map(|node| node.name.as_str()).collect()
}
