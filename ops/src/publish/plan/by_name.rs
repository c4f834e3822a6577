//! Lists each relay's name without its addresses, as the last entry of its region.
//!
//! Clients dial an entry's addresses, and never its name. If a relay shares a server with Headscale and that gets a new address, they
//! keep the old map for a quarter of an hour. They then find the relay by this entry.

use super::Facts;
use crate::publish::map::{Entry, Map, Region, Role};

/// The entries to append to `region`. One that is published stays whatever DNS answers, because a move is what it is for.
pub(super) fn entries(region: &Region, members: &Map, facts: &Facts<'_>) -> Vec<Entry> {
    let published = facts.published.entries_of(region.id());
    let may_add = !facts.fleet.fixed_regions.contains(&region.id()) && !would_restart_twice(members, facts);
    let entry = |own: &Entry| {
        let entry = own.with_port_of(members.proxy_of(&own.relay).unwrap_or(own)).by_name();
        let is_published = published.iter().any(|old| old.is_version_of(&entry) && old.node.host_name == entry.node.host_name);
        let is_verified = may_add && facts.fleet.named.contains(&own.relay);
        (own.addresses().next().is_some() && (is_published || is_verified)).then_some(entry)
    };
    members.entries_of(region.id()).iter().filter(|own| own.role == Role::Own && !own.node.stun_only).filter_map(entry).collect()
}

/// Whether a managed Headscale would restart for these entries alone, and again to correct their order. With substitutes, that gains
/// too little, so the entries wait until a relay is added or removed.
fn would_restart_twice(members: &Map, facts: &Facts<'_>) -> bool {
    let names = super::members::own_names(members);
    let gains_substitutes = members.regions.len() > 1 && !facts.published.has_failover();
    facts.public.is_some() && !gains_substitutes && names.len() > 1 && names == super::members::own_names(facts.published)
}
