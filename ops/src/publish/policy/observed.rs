//! What `causeway link` has last read in a policy, which other tools may replace at any time. No I/O.

use std::time::{Duration, SystemTime};

use causeway_proto::derpmap::{DerpMap, Node, Region};

use crate::publish::other_regions::is_same_server;

/// How long an overwrite is reported after its repair.
const REPORTED_FOR: Duration = Duration::from_secs(3600);

#[derive(Default)]
pub(in crate::publish) struct Observed {
    /// The fleet's regions at the last read.
    regions: DerpMap,
    /// Whether the latest attempt to read has succeeded.
    is_fresh: bool,
    overwritten_at: Option<SystemTime>,
}

impl Observed {
    /// Records a read. Returns whether something else has removed a relay that is still `wanted`.
    pub(in crate::publish) fn record(&mut self, found: DerpMap, wanted: &DerpMap, now: SystemTime) -> bool {
        let lists = |map: &DerpMap, region: &Region, node: &Node| {
            map.regions.get(&region.region_id).is_some_and(|region| region.nodes.iter().any(|other| is_same_server(node, other)))
        };
        let has_lost =
            |region: &Region| region.nodes.iter().any(|node| lists(wanted, region, node) && !lists(&found, region, node));
        let is_overwritten = self.regions.regions.values().any(has_lost);
        if is_overwritten {
            self.overwritten_at = Some(now);
        }
        self.regions = found;
        self.is_fresh = true;
        is_overwritten
    }

    /// Marks the regions as unknown, because the policy could not be read or may have changed since.
    pub(in crate::publish) const fn invalidate(&mut self) {
        self.is_fresh = false;
    }

    /// The fleet's regions in the policy, or `None` if they are unknown.
    pub(in crate::publish) fn regions(&self) -> Option<&DerpMap> {
        self.is_fresh.then_some(&self.regions)
    }

    /// Describes a recent overwrite, with the remedy.
    pub(in crate::publish) fn warning(&self, now: SystemTime) -> Option<String> {
        let at = self.overwritten_at.filter(|at| now.duration_since(*at).unwrap_or_default() < REPORTED_FOR)?;
        Some(format!(
            "at {}, an edit or a push of the policy had removed relays of the fleet. The link restores them, but each \
             such push takes them from clients for up to a minute, and can cut off an idle client until it sends. If the policy is kept in Git or Terraform, commit the \
             `derpMap` fragment from the link's log there",
            humantime::format_rfc3339_seconds(at)
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::publish::testing::map;

    #[test]
    fn only_the_loss_of_a_wanted_relay_is_reported_and_for_an_hour() {
        for (before, found, wanted, is_overwritten) in [
            ("a | b", "a", "a | b", true),
            ("a b", "a", "a b", true),
            ("a b", "b a", "a b", false),
            ("a | b", "a", "a", false),
            ("a", "a", "a | b", false),
        ] {
            let (mut observed, now) = (Observed::default(), SystemTime::now());
            assert!(!observed.record(map(before).render(), &map(before).render(), now));
            assert_eq!(
                observed.record(map(found).render(), &map(wanted).render(), now),
                is_overwritten,
                "{before}; {found}; {wanted}"
            );
            observed.record(map(wanted).render(), &map(wanted).render(), now);
            assert_eq!((observed.warning(now).is_some(), observed.warning(now + REPORTED_FOR)), (is_overwritten, None));
        }
    }
}
