//! Takes [broken](Service::Broken) nodes out of the DERP map. Unlike a dead node, a broken one still answers STUN, so its clients
//! would not move to another node by themselves.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use causeway_proto::id::NodeId;

use crate::fleet::verdict::Service;

/// How long a node must be broken to leave the map, and usable to return, unless the grace period is shorter.
const STABLE_TIME: Duration = Duration::from_secs(60);

/// Minimum time for which a node must be broken before it is removed. A fault that affects all nodes can take this much longer to
/// be detected at the last node than at the first.
const DETECTION_SPREAD: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct Quarantine(BTreeMap<NodeId, Case>);

#[derive(Debug, Default)]
struct Case {
    is_held: bool,
    /// Since when the evidence has contradicted the node's current quarantine state.
    contested_since: Option<Instant>,
    returned_at: Option<Instant>,
    /// Whether the node broke again soon after it was relisted. It must then be usable for the whole grace period to return.
    has_relapsed: bool,
}

impl Quarantine {
    pub(super) fn holds(&self, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(|case| case.is_held)
    }

    /// Returns the nodes that must not be in the map. `services` holds the service state of each relay, and `listed` the nodes
    /// that are in the map now.
    pub(super) fn update(
        &mut self,
        services: &BTreeMap<NodeId, Service>,
        listed: &BTreeSet<NodeId>,
        grace: Duration,
        now: Instant,
    ) -> BTreeSet<NodeId> {
        let best = listed.iter().filter_map(|node| services.get(node)).max().copied().unwrap_or(Service::Broken);
        self.0.retain(|node, _| services.contains_key(node));
        for (node, service) in services {
            let case = self.0.entry(*node).or_default();
            // An unlisted node that fails counts as quarantined: either an earlier leader removed it, or it came back from an
            // outage broken.
            case.is_held |= matches!(service, Service::Broken | Service::Doubtful) && !listed.contains(node);
            let is_contested =
                if case.is_held { *service == Service::Usable } else { *service == Service::Broken && best == Service::Usable };
            case.contested_since = is_contested.then(|| case.contested_since.unwrap_or(now));
            let wait = match case {
                Case { is_held: true, .. } if best <= Service::Withdrawn => Duration::ZERO,
                Case { is_held: true, has_relapsed: true, .. } => grace,
                Case { is_held: true, .. } => grace.min(STABLE_TIME),
                Case { is_held: false, .. } => grace.clamp(DETECTION_SPREAD, STABLE_TIME),
            };
            if case.contested_since.is_some_and(|since| now.saturating_duration_since(since) >= wait) {
                let has_relapsed = case.returned_at.is_some_and(|at| now.saturating_duration_since(at) < grace);
                *case = Case {
                    is_held: !case.is_held,
                    contested_since: None,
                    returned_at: case.is_held.then_some(now),
                    has_relapsed,
                };
            }
        }
        // If no node is listed any more, for example after evictions, release the broken ones: they are better than an empty map.
        self.0.keys().copied().filter(|node| self.holds(*node) && !listed.is_empty()).collect()
    }
}

#[cfg(test)]
mod tests {
    use Service::{Broken, Doubtful, Usable, Withdrawn};

    use super::*;

    /// Applies each pair of services for so many seconds. Returns the times at which the map changed, and the nodes then left out.
    fn edits(phases: &[(u64, [Service; 2])]) -> Vec<(u64, Vec<u64>)> {
        let (mut quarantine, start, all) = (Quarantine::default(), Instant::now(), BTreeSet::from([NodeId(0), NodeId(1)]));
        let (mut out, mut edits) = (BTreeSet::new(), Vec::new());
        for (services, second) in phases.iter().flat_map(|(seconds, services)| (0..*seconds).map(move |_| services)).zip(0..) {
            let services = all.iter().copied().zip(*services).collect();
            let held =
                quarantine.update(&services, &(&all - &out), Duration::from_secs(600), start + Duration::from_secs(second));
            if held != out {
                edits.push((second, held.iter().map(|node| node.0).collect()));
            }
            out = held;
        }
        edits
    }

    #[test]
    fn a_new_leader_keeps_out_a_node_that_still_fails() {
        let (services, listed) = (BTreeMap::from([(NodeId(0), Doubtful), (NodeId(1), Usable)]), BTreeSet::from([NodeId(1)]));
        assert_eq!(Quarantine::default().update(&services, &listed, STABLE_TIME, Instant::now()), BTreeSet::from([NodeId(0)]));
    }

    #[test]
    fn a_broken_node_stays_out_through_a_restart_until_it_has_been_usable_for_a_minute() {
        let phases = [Broken, Withdrawn, Doubtful, Usable].map(|service| (100, [service, Usable]));
        assert_eq!(edits(&phases), [(60, vec![0]), (360, vec![])]);
    }

    #[test]
    fn a_shared_fault_changes_nothing_even_if_it_begins_and_ends_unevenly() {
        assert_eq!(
            edits(&[(45, [Broken, Usable]), (2_000, [Broken, Broken]), (45, [Usable, Broken]), (100, [Usable, Usable])]),
            []
        );
    }

    #[test]
    fn a_node_that_keeps_breaking_stays_out() {
        let flapping = [(100, [Broken, Usable]), (100, [Usable, Usable])].repeat(10);
        assert_eq!(edits(&flapping), [(60, vec![0]), (160, vec![]), (260, vec![0])]);
    }

    #[test]
    fn a_repaired_node_returns_at_once_if_no_other_works() {
        assert_eq!(
            edits(&[(100, [Broken, Usable]), (100, [Broken, Broken]), (9, [Usable, Broken])]),
            [(60, vec![0]), (200, vec![])]
        );
    }
}
