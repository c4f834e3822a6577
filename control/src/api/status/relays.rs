//! Assesses how well each node can serve tunnels. A tunnel stream needs a direct connection to the node of its target, but
//! neither a Raft quorum nor an admission source.

use std::collections::BTreeMap;

use causeway_proto::checks::Code;
use causeway_proto::id::NodeId;
use causeway_proto::tx3::status::Condition;

use super::Status;
use crate::fleet::verdict::{Evidence, Reach, Service, is_closed, judge};

impl Status {
    /// The condition of each node that has a DERP port, as this node sees it.
    #[must_use]
    pub fn relay_conditions(&self) -> BTreeMap<NodeId, Condition> {
        let mut relays = self.fleet.evidence();
        relays.retain(|relay| !relay.is_stun_only);
        // A relay that can dial no other relay is itself at fault, so its failures do not count against the others.
        let is_witness = |from: &&Evidence| relays.iter().any(|to| self.can_dial(from, to));
        let witnesses: Vec<_> = relays.iter().filter(is_witness).collect();
        let condition = |relay: &Evidence| {
            let others = witnesses.iter().filter(|witness| witness.node != relay.node).count();
            let links = witnesses.iter().filter(|witness| self.can_dial(witness, relay)).count();
            // Ignore failed probes of this node: a client that receives this result has already connected to it.
            let fails_probes = relay.node != self.own() && judge(relay).listener == Service::Broken;
            Condition {
                is_closed: fails_probes || is_closed(&relay.refusals, &relay.degradations),
                is_cut_off: links == 0 && relays.len() > 1,
                is_throttled: relay.degradations.iter().any(|finding| finding.code == Code::EgressBudgetSpent),
                lacks_links: links > 0 && (links < others || 2 * (links + 1) < relays.len()),
            }
        };
        relays.iter().map(|relay| (relay.node, condition(relay))).collect()
    }

    /// Whether this node is known to have every committed change, such as a new or extended invitation.
    #[must_use]
    pub fn is_caught_up(&self) -> bool {
        self.fleet.is_caught_up()
    }

    fn can_dial(&self, from: &Evidence, to: &Evidence) -> bool {
        if from.node == to.node || from.reach == Reach::Down || to.reach == Reach::Down {
            false
        } else if from.node == self.own() {
            to.reach == Reach::Direct
        } else {
            self.fleet.report_of(from.node).is_none_or(|report| report.reaches(to.node))
        }
    }
}
