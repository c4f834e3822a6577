//! Finds the relays whose clients would have no substitute in the DERP map that their control server serves. Does no I/O.

use std::collections::BTreeSet;

use causeway_proto::derpmap::{DerpMap, Node, Region};
use causeway_rpc::wire::tokens::Host;

use super::leads_to;

/// A node that accepts clients.
#[derive(Debug, Clone)]
pub(crate) struct Relay {
    pub(super) name: String,
    /// All DERP map entries that lead to this relay: its own, its load balancer's, and those from before a configuration change.
    pub(super) entries: Vec<Node>,
    pub(super) host: Option<Host>,
    /// Whether the relay has room for another relay's clients, passes its probes, and has all its mesh links.
    pub(super) can_take_over: bool,
    /// Whether clients are connected over IPv4 and over IPv6.
    pub(super) used_families: [bool; 2],
    /// Whether it is known to be reachable over IPv4 and over IPv6.
    pub(super) families: [bool; 2],
}

impl Relay {
    pub(super) fn is_in(&self, region: &Region) -> bool {
        region.nodes.iter().any(|held| self.is_at(held))
    }

    fn is_at(&self, held: &Node) -> bool {
        self.entries.iter().any(|current| leads_to(held, current))
    }

    /// Whether this relay runs on the same server as the `causeway link` that connects from `address`. If either host is
    /// unknown, only the address can be compared.
    pub(super) fn is_beside(&self, host: Option<Host>, address: &str) -> bool {
        match (self.host, host) {
            (Some(own), Some(other)) => own.shares_server_with(&other),
            _ => self.entries.iter().any(|entry| [&entry.host_name, &entry.ipv4, &entry.ipv6].iter().any(|own| *own == address)),
        }
    }

    fn can_replace(&self, failed: &Self) -> bool {
        let shares_server = self.host.zip(failed.host).is_some_and(|(own, other)| own.shares_server_with(&other));
        self.can_take_over && self.name != failed.name && !shares_server
    }
}

/// The relays that clients connect to: in each region, those of the first entry that works.
pub(super) fn first_in_a_region<'a>(served: &'a DerpMap, relays: &'a [Relay]) -> impl Iterator<Item = &'a Relay> {
    let first = |region: &'a Region| region.nodes.iter().find(|held| relays.iter().any(|relay| relay.is_at(held)));
    served.regions.values().filter_map(first).flat_map(|held| relays.iter().filter(|relay| relay.is_at(held)))
}

/// If some relay has no working substitute in its region, returns a message that says so and gives the remedy.
pub(super) fn missing_substitute(served: &DerpMap, relays: &[Relay]) -> Option<String> {
    let mut exposed = Vec::new();
    let mut regions = BTreeSet::new();
    for (id, region) in &served.regions {
        let listed: Vec<&Relay> = relays.iter().filter(|relay| relay.is_in(region)).collect();
        for relay in listed.iter().filter(|relay| !listed.iter().any(|other| other.can_replace(relay))) {
            exposed.push(*relay);
            regions.insert(id.to_string());
        }
    }
    if exposed.is_empty() {
        return missing_family(served, relays);
    }
    let names = names(exposed.iter().copied());
    if exposed.iter().all(|relay| !relays.iter().any(|other| other.can_replace(relay))) {
        return Some(format!(
            "no other server has a working relay that could replace {names}: add one with `causeway join`, or return one to service"
        ));
    }
    Some(format!(
        "the served map has no working substitute for {names} in region {}: if the map is current, check that region's `mode` in \
         `causeway derpmap settings`",
        Vec::from_iter(regions).join(", ")
    ))
}

/// As [`missing_substitute`], for clients that have only the address family over which they are connected.
fn missing_family(served: &DerpMap, relays: &[Relay]) -> Option<String> {
    ["IPv4", "IPv6"].into_iter().enumerate().find_map(|(index, family)| {
        let is_exposed = |relay: &&Relay| {
            let is_replaceable = |region: &Region| relays.iter().any(|other| other.families[index] && other.can_replace(relay) && other.is_in(region));
            relay.used_families[index] && !served.regions.values().filter(|region| relay.is_in(region)).all(is_replaceable)
        };
        let names = Some(names(relays.iter().filter(is_exposed))).filter(|names| !names.is_empty())?;
        Some(format!(
            "clients use {names} over {family}, but no substitute is known to have that: give another relay an {family} address, and \
             publish it under `[advertise]`"
        ))
    })
}

/// Formats the relays' names as in "`a`, `b`".
pub(super) fn names<'a>(relays: impl Iterator<Item = &'a Relay>) -> String {
    let names: BTreeSet<String> = relays.map(|relay| format!("`{}`", relay.name)).collect();
    Vec::from_iter(names).join(", ")
}
