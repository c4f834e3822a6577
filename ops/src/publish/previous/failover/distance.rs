//! Orders a region's substitutes by their round-trip time (RTT) from it.

use std::collections::BTreeMap;

use causeway_proto::derpmap::Node;
use causeway_proto::derpmap::cross_listing::RTT_MS_BUDGET_SPENT;
use causeway_proto::id::RegionId;
use causeway_rpc::wire::tokens::RelayFacts;

use crate::publish::previous::suffix::base_name;

/// A substitute overtakes another only if it is nearer by this much, and by a quarter of its own RTT.
const MARGIN_MIN_MS: u32 = 20;

/// The lower of the measurements from both ends, so that the first one of a restarted node cannot raise it.
pub(crate) fn rtt_ms(
    relay: &str,
    region: RegionId,
    own: &BTreeMap<RegionId, Vec<Node>>,
    facts: &BTreeMap<String, RelayFacts>,
) -> Option<u32> {
    let measured = |from: &str, to: RegionId| facts.get(from)?.rtts_ms.get(&to.0).copied();
    let outward = measured(relay, region)?;
    if outward == RTT_MS_BUDGET_SPENT {
        return Some(outward);
    }
    let home = own.values().flatten().find(|node| node.name == relay)?.region_id;
    own.get(&region).into_iter().flatten().filter_map(|node| measured(&node.name, home)).chain([outward]).min()
}

/// Keeps the order of `written`, with new entries last, except where a later entry is clearly nearer than an earlier one.
pub(crate) fn nearest_first(substitutes: Vec<Node>, written: &[Node], rtt_ms: impl Fn(&Node) -> Option<u32>) -> Vec<Node> {
    let mut waiting: Vec<(Option<u32>, Node)> = substitutes.into_iter().map(|node| (rtt_ms(&node), node)).collect();
    waiting.sort_by_key(|(_, node)| written.iter().position(|old| base_name(old) == node.name).unwrap_or(usize::MAX));
    let mut ordered = Vec::new();
    while !waiting.is_empty() {
        let lowest = waiting.iter().filter_map(|(rtt, _)| *rtt).min().unwrap_or_default();
        let limit = lowest.saturating_add(MARGIN_MIN_MS.max(lowest / 4));
        let next = waiting.iter().position(|(rtt, _)| rtt.is_none_or(|rtt| rtt <= limit)).unwrap_or_default();
        ordered.push(waiting.remove(next).1);
    }
    ordered
}
