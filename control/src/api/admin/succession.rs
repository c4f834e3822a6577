//! Reports the state of current and former members, so that a joining server can tell whether it may replace one of them.

use causeway_proto::id::NodeId;
use causeway_rpc::v1;

use super::Admin;
use crate::fleet::records::placement::Past;
use crate::fleet::verdict::Reach;

/// The state of a present or former member.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum MemberState {
    /// Some member has contact with it.
    Running,
    /// It is down, but not fenced yet.
    Silent,
    /// It is down under a maintenance lease, which has this reason.
    InMaintenance(String),
    /// It is down and fenced.
    Dead,
    /// It has left or was evicted, either by an operator or by a recovery from lost quorum.
    Departed,
}

impl Admin {
    /// All present and former members, in the order of their names.
    #[must_use]
    pub fn member_states(&self) -> Vec<(v1::NodeRecord, MemberState)> {
        let state = self.fleet.records.state();
        let present = state.nodes.iter().map(|(id, record)| (record.clone(), self.state_of(*id)));
        let former = state.evicted.values().map(|record| (record.clone(), MemberState::Departed));
        let mut all: Vec<_> = present.chain(former).collect();
        all.sort_by(|(one, _), (other, _)| one.name.cmp(&other.name));
        all
    }

    fn state_of(&self, member: NodeId) -> MemberState {
        if self.fleet.reach(member) > Reach::Down {
            MemberState::Running
        } else if let Some(lease) = self.fleet.maintenance_of(member) {
            MemberState::InMaintenance(lease.why)
        } else if self.fleet.is_dead(member) {
            MemberState::Dead
        } else {
            MemberState::Silent
        }
    }

    /// Whether the fleet refuses the node permanently. This is false for a voter that only a recovery removed, because that voter
    /// can still undo the recovery.
    #[must_use]
    pub fn is_evicted_by_name(&self, node: NodeId) -> bool {
        self.fleet.records.state().is_evicted_by_name(node)
    }

    /// Whether a new region would inherit clients or map settings with this ID.
    #[must_use]
    pub fn has_used_region_id(&self, id: u64) -> bool {
        Past::of(&self.fleet.records.state()).has_region_id(id)
    }

    /// Instructions for replacing a server whose loss cost the fleet its quorum. `None` while a majority of the voters is
    /// running.
    #[must_use]
    pub fn steps_to_replace_voters(&self) -> Option<String> {
        self.fleet.is_majority_down().then(|| self.fleet.steps_to_replace_voters())
    }
}
