//! Decides which map a control server gets: one pure function from [`Facts`] to entries with roles.
//!
//! A client tries a region's entries in order, so a failover map lists a region's own nodes, and then those of other regions. Any
//! change to a region makes all its clients reconnect, so the plan keeps what is published unless there is a reason to change it.

mod by_name;
mod faults;
mod members;
#[cfg(test)]
mod order_tests;
pub(super) mod public;
mod substitutes;
#[cfg(test)]
mod tests;
mod versions;

use std::collections::BTreeSet;

use causeway_proto::derpmap::Node;
use causeway_proto::id::RegionId;

use super::fault::Fault;
use super::fleet::Fleet;
use super::map::{Entry, Map, Region, Role, Suffix};
use super::other_regions::OtherRegion;

/// Maximum number of relay entries that precede the proxy entries. A client waits 1.5 s for each entry that its firewall drops,
/// and gives up after 10 s.
const ENTRIES_BEFORE_PROXY_MAX: usize = 5;
/// The number of entries with which a client measures a region: it sends one STUN request to each of the first three.
pub(super) const STUN_ENTRIES: usize = 3;

/// All that a map depends on.
#[derive(Clone, Copy)]
pub(super) struct Facts<'a> {
    pub(super) fleet: &'a Fleet,
    /// The map that clients have. It records the earlier decisions.
    pub(super) published: &'a Map,
    pub(super) failover: Failover,
    pub(super) delivery: Delivery<'a>,
    /// The regions that the control server has from other maps.
    pub(super) others: &'a [OtherRegion],
    /// The facts about Tailscale's public relays. Set only for a managed Headscale.
    pub(super) public: Option<public::Facts<'a>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Failover {
    On,
    /// The fleet's regions are published as they are.
    Off,
    /// Failover is wanted, but the control server would shuffle substitutes to the front.
    Impossible,
}

/// How a new map reaches clients.
#[derive(Clone, Copy)]
pub(super) enum Delivery<'a> {
    /// A new map arrives within seconds, so the plan reacts to these faults.
    Prompt(&'a [Fault]),
    /// A new map arrives whenever an unmanaged Headscale reads the file.
    Unobserved,
    /// Like `Unobserved`, but `causeway link` checks Headscale's debug page. Holds the map on that page, if it can be read.
    Observed(Option<&'a Map>),
}

#[derive(Default)]
pub(super) struct Plan {
    pub(super) map: Map,
    /// Why entries or regions of the fleet's map are left out.
    pub(super) held_back: Vec<String>,
    pub(super) warnings: Vec<String>,
}

impl Plan {
    pub(super) fn problems(&self) -> Vec<String> {
        self.held_back.iter().chain(&self.warnings).cloned().collect()
    }
}

pub(super) fn plan(facts: &Facts<'_>) -> Plan {
    let members = match facts.failover {
        Failover::On => members::of_failover_map(facts.fleet, facts.published),
        Failover::Off | Failover::Impossible => facts.fleet.map.clone(),
    };
    let mut plan = Plan { held_back: facts.fleet.held_back.clone(), ..Plan::default() };
    let left_out = resolve_conflicts(&members, facts, &mut plan);
    let listed = members.regions.values().filter(|region| !left_out.contains(&region.id()));
    let mut regions: Vec<Region> = listed.map(|region| region.with_entries(relays(region, &members, facts))).collect();
    if let Some(public) = &facts.public {
        regions.extend(public::regions(&regions, facts.published, facts.others, public));
    }
    plan.map = members.with_regions(regions.into_iter().map(|region| finish(region, &members, facts)));
    plan
}

/// Returns the regions that would replace those of another map, and explains them in `plan`.
fn resolve_conflicts(members: &Map, facts: &Facts<'_>, plan: &mut Plan) -> BTreeSet<RegionId> {
    let mut left_out = BTreeSet::new();
    for other in facts.others.iter().filter(|other| other.conflicts_with(members)) {
        let region = &members.regions[&other.region.region_id];
        if region.is_retired() {
            // Drop a retired region without a warning: its nodes may have got a new region ID to end this very conflict.
            left_out.insert(region.id());
        } else if !matches!(facts.delivery, Delivery::Prompt(_)) && facts.published.regions.contains_key(&region.id()) {
            // Keep a region that is already published, because clients may depend on it. Headscale's manager would leave it out
            // in any case.
            plan.warnings.push(format!("clients get only one of two regions, because {}", other.conflict()));
        } else if left_out.insert(region.id()) {
            plan.held_back.push(format!("the region {} is held back, because {}", region.labels.region_code, other.conflict()));
        }
    }
    left_out
}

/// The nodes that a region of the fleet lists, as long as all of them work.
fn relays(region: &Region, members: &Map, facts: &Facts<'_>) -> Vec<Entry> {
    let with_role = |is_wanted: fn(Role) -> bool| region.entries.iter().filter(move |entry| is_wanted(entry.role)).cloned();
    let own = with_role(|role| role == Role::Own);
    let is_fixed = facts.fleet.fixed_regions.contains(&region.id());
    match facts.failover {
        Failover::On if !is_fixed && !region.is_cross_listed() => {
            own.chain(substitutes::nearest_first(region.id(), members, facts.fleet, facts.published)).collect()
        }
        Failover::Impossible if !is_fixed && region.is_cross_listed() => own.collect(),
        _ => with_role(|role| matches!(role, Role::Own | Role::Substitute)).collect(),
    }
}

/// Adds the proxies and the copies to the relays of a region, and gives all entries their places and suffixes.
fn finish(mut region: Region, members: &Map, facts: &Facts<'_>) -> Region {
    add_proxies(&mut region.entries, members);
    let mut published = facts.published.entries_of(region.id()).to_vec();
    published.retain(|entry| entry.role != Role::ByName);
    let published = &published;
    region.entries = match facts.delivery {
        Delivery::Prompt(faults) => faults::arrange(&region, published, faults),
        Delivery::Observed(page) => versions::distinguish(&region, published, page),
        Delivery::Unobserved => region.entries.iter().map(|entry| entry.with_suffix(Suffix::None)).collect(),
    };
    if facts.failover == Failover::On {
        let by_name = by_name::entries(&region, members, facts);
        if region.is_cross_listed() || !by_name.is_empty() {
            add_stun_copies(&mut region.entries);
        }
        region.entries.extend(by_name);
    }
    region
}

/// Adds the entries of the relays' reverse proxies.
///
/// A proxy accepts connections for a dead relay, and a client tries no other entry once a port has accepted it. Proxies therefore
/// come last, for clients that can reach no relay's direct port (`--own-port`).
fn add_proxies(entries: &mut Vec<Entry>, members: &Map) {
    let relays = || entries.iter().enumerate().filter(|(_, entry)| !entry.node.stun_only);
    let proxies: Vec<Entry> =
        relays().filter_map(|(_, entry)| Some(entry.through_proxy(members.proxy_of(&entry.relay)?))).collect();
    let at = relays().nth(ENTRIES_BEFORE_PROXY_MAX).map_or(entries.len(), |(index, _)| index);
    entries.splice(at..at, proxies);
}

/// Repeats the region's first STUN entry until the region has `STUN_ENTRIES` of them.
///
/// Substitutes and entries by name answer no STUN, so without copies one lost packet would hide the region. The copies follow their entry wherever it
/// is, so that the region keeps its size, on which Headscale's shuffle depends.
fn add_stun_copies(entries: &mut Vec<Entry>) {
    let has_stun = |entry: &Entry| entry.node.stun_port().is_some();
    let Some(first) = entries.iter().position(has_stun) else { return };
    let missing = STUN_ENTRIES.saturating_sub(entries.iter().filter(|entry| has_stun(entry)).count());
    let end = first + entries[first..].iter().take_while(|entry| has_stun(entry)).count();
    let original = entries[first].clone();
    let copy = |number| Entry {
        relay: original.relay.clone(),
        role: Role::StunCopy(number),
        suffix: Suffix::None,
        node: Node { stun_only: true, cert_name: String::new(), can_port80: false, ..original.node.clone() },
    };
    entries.splice(end..end, (1..).take(missing).map(copy));
}
