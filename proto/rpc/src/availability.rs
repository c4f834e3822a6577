//! Whether a node can take clients. Nodes compute their availability in `causeway_control`'s verdict, and all other
//! code interprets it through this module.

use crate::wire::v1::{Availability, NodeSummary, Verdict};

impl Availability {
    /// Whether the node works for its clients, even if it should get no more.
    #[must_use]
    pub fn works(self) -> bool {
        self >= Self::Maintenance
    }

    /// Whether the node can take over the clients of another node.
    #[must_use]
    pub fn takes_clients(self) -> bool {
        self >= Self::Throttled
    }
}

impl NodeSummary {
    /// The node's availability. For releases before 0.5.0 it is derived from other fields, which show neither the cause of a
    /// failure nor that a node is full.
    #[must_use]
    pub fn availability_in_any_release(&self) -> Availability {
        let reported = self.availability();
        // A node behind a broken mesh link sends no heartbeats, but its health verdict still shows that it is running.
        let is_running = self.heard || self.verdict() >= Verdict::Unverified;
        if reported != Availability::Unspecified {
            reported
        } else if !is_running {
            Availability::Down
        } else if self.unusable {
            if self.verdict() == Verdict::Maintenance { Availability::Closed } else { Availability::Failing }
        } else if self.verdict() == Verdict::Maintenance {
            Availability::Maintenance
        } else {
            Availability::Open
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_of_an_earlier_release_has_an_availability() {
        for (heard, unusable, verdict, expected) in [
            (true, false, Verdict::Verified, Availability::Open),
            (true, false, Verdict::Unspecified, Availability::Open),
            (false, false, Verdict::Verified, Availability::Open),
            (false, false, Verdict::Unspecified, Availability::Down),
            (false, true, Verdict::Maintenance, Availability::Down),
            (true, true, Verdict::Failing, Availability::Failing),
            (true, true, Verdict::Maintenance, Availability::Closed),
            (true, false, Verdict::Maintenance, Availability::Maintenance),
        ] {
            let old = NodeSummary { heard, unusable, verdict: verdict.into(), ..NodeSummary::default() };
            assert_eq!(old.availability_in_any_release(), expected, "{old:?}");
            let new = NodeSummary { availability: Availability::Full.into(), ..old };
            assert_eq!(new.availability_in_any_release(), Availability::Full);
        }
    }
}
