//! Chooses a region's substitutes, and orders them by their round-trip time (RTT) from it.

use std::collections::{BTreeMap, BTreeSet};

use causeway_proto::derpmap::Node;
use causeway_proto::derpmap::cross_listing::{self, RTT_MS_BUDGET_SPENT};
use causeway_proto::id::RegionId;

use crate::publish::fleet::Fleet;
use crate::publish::map::{Entry, Map, Suffix};

/// A substitute overtakes another only if it is nearer by this much, and by a quarter of its own RTT.
const MARGIN_MIN_MS: u32 = 20;

/// Up to `per_region` of the `own` entries of each other region, chosen as in the fleet's own map.
pub(super) fn choose<'a>(region: RegionId, own: impl Iterator<Item = &'a Entry>, per_region: usize) -> Vec<Entry> {
    let mut nodes: BTreeMap<RegionId, Vec<Node>> = BTreeMap::new();
    for entry in own {
        nodes.entry(entry.node.region_id).or_default().push(entry.with_suffix(Suffix::None).render());
    }
    cross_listing::substitutes(region, &nodes, per_region).iter().map(Entry::parse).collect()
}

pub(super) fn nearest_first(region: RegionId, members: &Map, fleet: &Fleet, published: &Map) -> Vec<Entry> {
    let regions: BTreeSet<RegionId> = members.own_entries().map(|entry| entry.node.region_id).collect();
    // A substitute may be drained, so a region needs two.
    let per_region = if regions.len() <= 2 { 2 } else { 1 };
    let substitutes = choose(region, members.own_entries(), per_region);
    order(substitutes, published.entries_of(region), |entry| rtt_ms(&entry.relay, region, members, fleet))
}

/// The RTT between `relay` and `region`. It is the lower of the measurements from both ends, so that a restarted node's first
/// measurement cannot raise it.
fn rtt_ms(relay: &str, region: RegionId, members: &Map, fleet: &Fleet) -> Option<u32> {
    let measured = |from: &str, to: RegionId| fleet.relays.get(from)?.rtts_ms.get(&to.0).copied();
    let outward = measured(relay, region)?;
    if outward == RTT_MS_BUDGET_SPENT {
        return Some(outward);
    }
    let home = members.own_entries().find(|entry| entry.relay == relay)?.node.region_id;
    let in_region = members.own_entries().filter(|entry| entry.node.region_id == region);
    in_region.filter_map(|entry| measured(&entry.relay, home)).chain([outward]).min()
}

/// Keeps the `published` order, with new entries last, except where a later entry is clearly nearer than an earlier one.
pub(super) fn order(substitutes: Vec<Entry>, published: &[Entry], rtt_ms: impl Fn(&Entry) -> Option<u32>) -> Vec<Entry> {
    let mut waiting: Vec<(Option<u32>, Entry)> = substitutes.into_iter().map(|entry| (rtt_ms(&entry), entry)).collect();
    waiting.sort_by_key(|(_, entry)| published.iter().position(|old| old.is_version_of(entry)).unwrap_or(usize::MAX));
    let mut ordered = Vec::new();
    while !waiting.is_empty() {
        let lowest = waiting.iter().filter_map(|(rtt, _)| *rtt).min().unwrap_or_default();
        let limit = lowest.saturating_add(MARGIN_MIN_MS.max(lowest / 4));
        let next = waiting.iter().position(|(rtt, _)| rtt.is_none_or(|rtt| rtt <= limit)).unwrap_or_default();
        ordered.push(waiting.remove(next).1);
    }
    ordered
}
