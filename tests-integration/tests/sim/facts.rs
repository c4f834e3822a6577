//! What is true in the simulated world. Nothing here reads a node's status: members and voters come from the logs, and
//! [`World::check_removals`] ties those to the operator's commands.

use std::time::Duration;

use causeway_control::testing::sim;
use causeway_proto::id::NodeId;

use crate::clients::BOUND;
use crate::hardware::{Disk, MESH_PORT};
use crate::world::{Checked, World, invariant};

/// Messages that were sent before a fault have arrived by then.
const IN_FLIGHT_MAX: Duration = Duration::from_millis(150);

impl World {
    /// The machine on which this node runs now.
    pub(crate) fn host_of(&self, id: NodeId) -> Option<usize> {
        self.machine_of(id.0).filter(|machine| self.process(*machine).is_some())
    }

    /// Whether `from` dials the current address of `to`. It learns a changed one only through the network.
    pub(crate) fn has_address(&self, from: usize, to: usize) -> bool {
        let (Some(process), Some(id)) = (self.process(from), self.machines[to].id) else { return false };
        let nodes = process.handles.nodes.borrow();
        nodes.get(id).is_some_and(|node| node.record.mesh_addr == self.machines[to].slot.borrow().config.record.mesh_addr)
    }

    /// Whether both run, and `from` can open a connection to `to`. A node that has moved must be able to announce that.
    pub(crate) fn can_connect(&self, from: usize, to: usize) -> bool {
        let hardware = self.hardware.lock();
        let is_fixed = |machine: usize| hardware.machines[machine].port == MESH_PORT;
        let is_findable = is_fixed(to) || (is_fixed(from) && hardware.can_dial(to, from)) || self.has_address(from, to);
        // Peers may take such a process for a clone.
        let is_accepted = from == to || !self.machines[to].reuses_epoch;
        self.process(from).is_some() && self.process(to).is_some() && hardware.can_dial(from, to) && is_findable && is_accepted
    }

    /// Whether the log of `observer` has the node of `machine` as a member, both are in one history, and neither is being evicted.
    pub(crate) fn is_member_for(&self, observer: usize, machine: usize) -> bool {
        let (Some(ours), Some(theirs)) = (self.process(observer), self.process(machine)) else { return false };
        let replica = ours.replica();
        replica.side.is_some()
            && replica.side == theirs.replica().side
            && [ours.id(), theirs.id()].iter().all(|id| replica.members.contains(id) && !self.operator.has_evicted(*id))
    }

    /// Whether `from` can connect to `to`, and has it as a member.
    pub(crate) fn are_peers(&self, from: usize, to: usize) -> bool {
        self.can_connect(from, to) && self.is_member_for(from, to)
    }

    pub(crate) fn has_sound_storage(&self, machine: usize) -> bool {
        self.hardware.lock().machines[machine].disk == Disk::Sound && self.machines[machine].lost_log.is_none()
    }

    /// Whether the machine has been unable to store the log for the time bound.
    pub(crate) fn has_failed_storage(&self, machine: usize) -> bool {
        self.hardware.lock().machines[machine].disk_failed_at.is_some_and(|at| at + BOUND <= self.now())
            || (self.machines[machine].lost_log.is_some() && self.stable_for() >= BOUND)
    }

    /// Whether the node has been unable to take part in Raft for the time bound.
    pub(crate) fn is_unavailable(&self, id: NodeId) -> bool {
        self.host_of(id).map_or(self.stable_for() >= BOUND, |machine| self.has_failed_storage(machine))
    }

    pub(crate) fn has_wrong_clock(&self, machine: usize) -> bool {
        self.hardware.lock().machines[machine].clock_offset_s != 0
    }

    /// Only an operator removes a member. That is a change from the moment that any node applies it, whatever the command reports.
    pub(crate) fn check_removals(&mut self) -> Checked {
        for (machine, process) in self.running() {
            for id in process.replica().removed {
                let operator = &mut self.operator;
                let is_ordered = operator.has_evicted(id) || operator.given_up.contains(&id) || operator.rejoining.contains(&id);
                invariant!(is_ordered, "one history: n{machine} has removed {id}, which no operator has asked for");
                if operator.removed.insert(id) {
                    self.disturb();
                }
            }
        }
        Ok(())
    }

    pub(crate) fn notice_change_of_voters(&mut self) {
        if self.stable_for() == IN_FLIGHT_MAX {
            self.was_changing_voters = self.running().iter().any(|(_, process)| sim::is_changing_voters(&process.handles));
        }
    }
}
