//! Arranges a region for the relays that do not work. A region whose clients are not affected stays as it is.
//!
//! - A client keeps its connection to a silent relay for two minutes, unless the region changes. The entry therefore gets a new
//!   suffix in the regions through which clients were connected to it. It keeps that suffix.
//! - A client tries no other entry once a port has accepted it. An entry that then fails moves to the end of the regions in which
//!   clients would reach it, until it works again.

use crate::publish::fault::{Fault, Symptom, fault_of};
use crate::publish::map::{Entry, Region, Role, Suffix};

/// The entries of `region` with their suffixes and places. All earlier decisions are read from its `published` entries.
pub(super) fn arrange(region: &Region, published: &[Entry], faults: &[Fault]) -> Vec<Entry> {
    let works = |entry: &Entry| !entry.node.stun_only && fault_of(entry, faults).is_none();
    let has_working = region.entries.iter().any(works);
    let has_working_own = region.entries.iter().any(|entry| works(entry) && entry.role == Role::Own);
    // An entry that is behind all working ones stays there until it works, whatever its symptom is by now.
    let end_of_working = published.iter().rposition(works).map_or(0, |at| at + 1);

    let (mut front, mut back) = (Vec::new(), Vec::new());
    let mut is_reached = true;
    for entry in &region.entries {
        let published_at = published.iter().position(|old| old.is_version_of(entry));
        let mut outage = published_at.map_or(0, |at| published[at].outage());
        let is_last = published_at.is_some_and(|at| at >= end_of_working);
        let mut goes_last = false;
        if let Some(fault) = fault_of(entry, faults) {
            let had_clients = fault.regions.contains(&region.id());
            let is_in_the_way = match fault.symptom {
                Symptom::Refusing => false,
                // The region's working nodes keep attracting clients, and each new connection would first wait for this entry.
                Symptom::Silent => is_reached && fault.is_unlisted && has_working_own,
                Symptom::Failing => (is_reached || had_clients) && has_working,
            };
            if had_clients || (is_in_the_way && !is_last) {
                outage = outage.max(fault.number);
            }
            goes_last = is_last || is_in_the_way;
        }
        is_reached &= !works(entry);
        let entry = entry.with_suffix(if outage > 0 { Suffix::Outage(outage) } else { Suffix::None });
        if goes_last {
            // A node that moves now goes to the very end. Ahead of substitutes that are down, it would be mistaken for a node
            // that was moved because it shares a server with `causeway link`.
            back.push(((!is_last, published_at), entry));
        } else {
            front.push(entry);
        }
    }
    back.sort_by_key(|(place, _)| *place);
    front.into_iter().chain(back.into_iter().map(|(_, entry)| entry)).collect()
}
