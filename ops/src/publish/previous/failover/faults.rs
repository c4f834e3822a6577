//! Edits a map for the relays that do not work, in as few regions as possible.
//!
//! - A client keeps its connection to a silent relay for two minutes, unless the region changes. The entry is therefore renamed to
//!   `NAME~N` in the regions through which clients were connected to it. It keeps that name.
//! - A client tries no other entry once a port has accepted it. An entry that then fails moves to the end of the regions in which
//!   clients would reach it, until it works again.

use std::collections::BTreeSet;

use causeway_client::Endpoint;
use causeway_proto::derpmap::cross_listing::is_substitute;
use causeway_proto::derpmap::{DerpMap, Node, Region};
use causeway_proto::id::RegionId;
use causeway_rpc::wire::tokens::NetworkClients;

use super::entries_of;
use crate::publish::previous::source::Fetched;
use crate::publish::previous::suffix::{add_suffix, base_name, rename_number, without_suffix};
use crate::publish::previous::verify::{nodes, server};

pub(in crate::publish) use crate::publish::fault::{Fault, Symptom};

/// The network's clients on a relay. One that reports nothing is assumed to have those of its own region.
pub(crate) fn clients_of(fetched: &Fetched, relay: &str) -> NetworkClients {
    let reported = fetched.facts_of(relay).and_then(|facts| facts.clients.first());
    reported.cloned().unwrap_or_else(|| NetworkClients { as_first_entry: true, ..NetworkClients::default() })
}

/// Whether some of `clients` may be connected to `entry` through `region`, which lists it.
pub(crate) fn is_used(region: &Region, entry: &Node, clients: &NetworkClients) -> bool {
    // If Headscale shuffles the region, any of its own entries may be the first.
    let may_be_first = region.nodes.first() == Some(entry) || !is_substitute(&without_suffix(entry)) && !entry.stun_only;
    let is_named = |node: &Node| clients.ideal_nodes.iter().any(|name| name == base_name(node));
    (clients.as_first_entry && may_be_first) || region.nodes.iter().any(is_named)
}

/// The regions of `written` through which `clients` may be connected to `relay`.
pub(crate) fn used_regions(written: &DerpMap, relay: &Endpoint, clients: &NetworkClients) -> BTreeSet<RegionId> {
    let is_affected =
        |region: &&Region| region.nodes.iter().any(|entry| leads_to(entry, relay) && is_used(region, entry, clients));
    written.regions.values().filter(is_affected).map(|region| region.region_id).collect()
}

/// The highest `N` that `relay` has in `written`.
pub(crate) fn last_number(written: &DerpMap, relay: &Endpoint) -> u32 {
    nodes(written).filter(|entry| rename_number(entry) > 0 && leads_to(entry, relay)).map(rename_number).max().unwrap_or(0)
}

pub(crate) fn fault_of<'a>(entry: &Node, faults: &'a [Fault]) -> Option<&'a Fault> {
    faults.iter().find(|fault| leads_to(entry, &fault.server))
}

fn leads_to(entry: &Node, relay: &Endpoint) -> bool {
    server(entry).as_ref() == Some(relay)
}

/// Gives the entries of `map` their names and places. All earlier decisions are read from `written`, the published map.
pub(crate) fn apply(map: &mut DerpMap, written: &DerpMap, faults: &[Fault]) {
    for (id, region) in &mut map.regions {
        apply_to_region(region, entries_of(written, *id), faults);
    }
}

fn apply_to_region(region: &mut Region, written: &[Node], faults: &[Fault]) {
    let works = |entry: &Node| !entry.stun_only && fault_of(entry, faults).is_none();
    let has_working = region.nodes.iter().any(works);
    let has_working_own = region.nodes.iter().any(|entry| works(entry) && !is_substitute(entry));
    // An entry that is behind all working ones stays there until it works, whatever its symptom is by now.
    let end_of_working = written.iter().rposition(works).map_or(0, |at| at + 1);

    let (mut front, mut back) = (Vec::new(), Vec::new());
    let mut is_reached = true;
    for mut entry in std::mem::take(&mut region.nodes) {
        let written_at = written.iter().position(|old| base_name(old) == entry.name);
        let mut number = written_at.map_or(0, |at| rename_number(&written[at]));
        let mut goes_last = false;
        if let Some(fault) = fault_of(&entry, faults) {
            let had_clients = fault.regions.contains(&region.region_id);
            let is_last = written_at.is_some_and(|at| at >= end_of_working);
            let is_in_the_way = match fault.symptom {
                Symptom::Refusing => false,
                // The region's other nodes attract clients, and each of their connections would wait.
                Symptom::Silent => is_reached && fault.is_unlisted && has_working_own,
                Symptom::Failing => (is_reached || had_clients) && has_working,
            };
            if had_clients || (is_in_the_way && !is_last) {
                number = number.max(fault.number);
            }
            goes_last = is_last || is_in_the_way;
        }
        is_reached &= !works(&entry);
        if number > 0 {
            add_suffix(&mut entry, &number.to_string());
        }
        if goes_last {
            back.push((written_at, entry));
        } else {
            front.push(entry);
        }
    }
    back.sort_by_key(|(written_at, _)| *written_at);
    region.nodes = front.into_iter().chain(back.into_iter().map(|(_, entry)| entry)).collect();
}
