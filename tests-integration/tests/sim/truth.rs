//! Compares what nodes report and decide with the facts of the simulation. Invariant 4: truthful status.

use std::time::Duration;

use causeway_control::testing::sim::is_changing_voters;
use causeway_control::{Fatal, StartError};
use causeway_rpc::wire::v1;

use crate::clients::BOUND;
use crate::process::{Exit, Process};
use crate::world::{Checked, SETTLE_TIME, World, invariant};

impl World {
    /// Why a member cannot take part in Raft, if that has been so for the time bound.
    pub(crate) fn unavailable(&self, id: u64) -> Option<String> {
        let Some(machine) = self.machine_of(id).filter(|machine| self.process(*machine).is_some()) else {
            return (self.stable_for() >= BOUND).then(|| format!("node {id:016x} is down"));
        };
        let failed_at = self.hardware.lock().machines[machine].write_failed_at;
        failed_at.filter(|at| *at + BOUND <= self.now()).map(|_| format!("n{machine} cannot store the log"))
    }

    /// Whether `process` knows that the node of `machine` is evicted.
    pub(crate) fn has_evicted(&self, process: &Process, machine: usize) -> bool {
        self.machines[machine].id.is_some_and(|id| process.handles.admin.was_evicted(&id.to_string()))
    }

    /// A running node that has evicted the node of `machine`.
    pub(crate) fn rival_of(&self, machine: usize) -> Option<usize> {
        let is_rival =
            |other: usize, process: &Process| self.has_evicted(process, machine) && self.hardware.lock().can_dial(machine, other);
        self.running().into_iter().find(|(other, process)| is_rival(*other, process)).map(|(other, _)| other)
    }

    /// An eviction is a change from the moment that any node applies it, whatever the command reports.
    pub(crate) fn notice_evictions(&mut self) {
        let running = self.running();
        let evicted = (0..self.size()).filter(|machine| running.iter().any(|(_, process)| self.has_evicted(process, *machine)));
        for id in evicted.filter_map(|machine| self.machines[machine].id).collect::<Vec<_>>() {
            if self.operator.evicted.insert(id) {
                self.disturb();
            }
        }
    }

    /// A fault among the members that a status lists.
    fn fault_among(&self, status: &v1::ClusterStatus) -> Option<String> {
        let ids: Vec<u64> = status.nodes.iter().filter_map(|node| Some(node.node.as_ref()?.node_id)).collect();
        if let Some(why) = ids.iter().find_map(|id| self.unavailable(*id)) {
            return Some(why);
        }
        let machines: Vec<usize> = ids.iter().filter_map(|id| self.machine_of(*id)).collect();
        let hardware = self.hardware.lock();
        let mut pairs = machines.iter().flat_map(|from| machines.iter().map(move |to| (*from, *to)));
        pairs.find_map(|(from, to)| {
            let skewed = hardware.machines[from].clock_offset_s != hardware.machines[to].clock_offset_s;
            let cut = (!hardware.can_dial(from, to)).then(|| format!("n{from} cannot dial n{to}"));
            cut.or_else(|| skewed.then(|| format!("the clocks of n{from} and n{to} differ")))
        })
    }

    pub(crate) fn check_status(&mut self) -> Checked {
        let voters = self.newest_status().voters;
        if voters != self.voters.0 {
            self.voters = (voters, self.now());
        }
        if self.stable_for() < BOUND {
            return Ok(());
        }
        for (machine, process) in self.running() {
            let status = process.status();
            let split = || self.rival_of(machine).map(|rival| format!("n{rival} has evicted it"));
            let fault = self.fault_among(&status).or_else(split).filter(|_| status.healthy);
            invariant!(fault.is_none(), "truthful status: n{machine} reports a healthy fleet, but {}", fault.unwrap());
        }
        if self.stable_for() >= BOUND + SETTLE_TIME && self.voters.1 + BOUND <= self.now() && !self.history.forked {
            self.check_connected_majority()?;
        }
        Ok(())
    }

    /// If a majority of the voters is sound and fully connected, it has quorum, and its map lists every node that all of them can dial.
    fn check_connected_majority(&self) -> Checked {
        let (voters, members) = (self.newest_status().voters, self.undisputed_members());
        let can_dial = |from, to| self.hardware.lock().can_dial(from, to);
        let mut majority: Vec<usize> = Vec::new();
        for voter in voters.iter().filter_map(|id| self.machine_of(*id)).filter(|voter| members.contains(voter)) {
            let is_sound =
                !self.hardware.lock().machines[voter].disk_full && self.process(voter).unwrap().status().voters == voters;
            if is_sound && majority.iter().all(|other| can_dial(voter, *other) && can_dial(*other, voter)) {
                majority.push(voter);
            }
        }
        let is_changing = |voter: &usize| is_changing_voters(&self.process(*voter).unwrap().handles);
        if majority.len() * 2 <= voters.len() || majority.iter().any(is_changing) {
            return Ok(());
        }
        let with_quorum =
            majority.iter().map(|voter| (*voter, self.process(*voter).unwrap())).find(|(_, voter)| voter.status().quorum);
        invariant!(
            with_quorum.is_some(),
            "truthful status: the voters {majority:?} are a connected majority, but report no quorum"
        );
        let (voter, process) = with_quorum.unwrap();
        let map = process.handles.derp_map.borrow().clone().unwrap_or_default();
        for member in members.into_iter().filter(|member| majority.iter().all(|voter| can_dial(*voter, *member))) {
            let is_listed = map.regions.values().flat_map(|region| &region.nodes).any(|node| node.name == format!("n{member}"));
            invariant!(is_listed, "truthful status: a majority can dial n{member}, but the map of n{voter} does not list it");
        }
        Ok(())
    }

    /// A node may exit only if it is itself at fault.
    pub(crate) fn check_exit(&self, machine: usize, exit: &Exit) -> Checked {
        let hardware = self.hardware.lock();
        let justified = match exit {
            _ if machine == self.size() => true,
            Exit::AtStart(StartError::ClockOff { .. }) => {
                hardware.machines[machine].clock_wrong_at.is_some_and(|at| hardware.now - at < Duration::from_secs(2))
            }
            Exit::AtStart(StartError::Epoch(_) | StartError::DataDir(_) | StartError::NodeKey(_))
                if hardware.machines[machine].disk_full =>
            {
                true
            }
            // A key rotation does not wait for evicted nodes.
            Exit::AtStart(StartError::WrongMeshKey { .. }) => {
                self.running().iter().any(|(_, process)| self.has_evicted(process, machine))
            }
            Exit::Fatal(Fatal::OwnEpochSuperseded { .. }) => false,
            exit if exit.is_eviction() => self.operator.has_removed_nodes,
            exit => hardware.machines[machine].disk_full || exit.to_string().contains("Raft log is missing"),
        };
        invariant!(justified, "availability: n{machine} exits although it is not at fault");
        Ok(())
    }
}
