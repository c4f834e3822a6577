//! The start and the end of a run. Invariant 5: when the faults stop, the fleet becomes healthy, by itself or by the commands that it names.

use std::time::Duration;

use crate::clients::BOUND;
use crate::plan::Action;
use crate::world::{Checked, World, invariant};

const REPAIR_ROUNDS_MAX: usize = 8;

impl World {
    fn is_healthy(&self) -> bool {
        let running = self.running();
        let is_healthy = |status: causeway_rpc::wire::v1::ClusterStatus| status.healthy && status.nodes.len() == self.size();
        running.len() == self.size() && running.iter().all(|(_, process)| is_healthy(process.status()))
    }

    pub(crate) fn form_fleet(&mut self) -> Checked {
        self.history.paused = true;
        self.run_until(BOUND, |world| world.running().len() == world.size())?;
        self.init(0);
        invariant!(self.run_until(BOUND, Self::is_healthy)?, "convergence: the fleet does not form");
        self.history.paused = false;
        let voter = self.any_voter().unwrap();
        self.write_secret(voter);
        self.write_settings(voter);
        self.run_for(Duration::from_secs(3))
    }

    pub(crate) fn converge(&mut self) -> Checked {
        self.log("all faults end");
        for machine in &mut self.hardware.lock().machines {
            (machine.disk_full, machine.write_failed_at, machine.clock_offset_s) = (false, None, 0);
        }
        self.apply(Action::HealNetwork);
        self.apply(Action::StartAll);
        self.disturb();
        self.clients.frozen = true;
        for round in 0.. {
            let is_done = |world: &Self| world.is_healthy() && !world.history.forked;
            if self.run_until(BOUND + Duration::from_secs(5), is_done)? {
                break;
            }
            invariant!(round < REPAIR_ROUNDS_MAX, "convergence: the fleet is not healthy after {round} rounds of repairs");
            if !self.follow_advice() {
                invariant!(
                    self.run_until(2 * BOUND, is_done)? || self.follow_advice(),
                    "convergence: nothing names a command that helps"
                );
            }
        }
        self.check_end_state()
    }

    /// Does what exit messages and status say. Returns whether they said anything.
    fn follow_advice(&mut self) -> bool {
        let out: Vec<usize> = (0..self.size()).filter(|machine| self.machines[*machine].is_out_of_fleet()).collect();
        out.iter().for_each(|machine| self.delete(*machine, ""));
        if !out.is_empty() {
            return true;
        }
        let problems: Vec<(usize, String)> =
            self.running().iter().map(|(machine, process)| (*machine, process.status().problems.join("\n"))).collect();
        let naming = |command: &'static str| problems.iter().filter(move |(_, problems)| problems.contains(command));
        if let Some((reporter, _)) = naming("the fleet has split in two").next() {
            // The operator keeps a side that works.
            let has_quorum = |machine: &usize| self.process(*machine).unwrap().status().quorum;
            let kept = [*reporter].into_iter().chain(self.rival_of(*reporter)).find(has_quorum).unwrap_or(*reporter);
            // The other side includes nodes that joined it after the split, which the kept side has never heard of.
            let evicts = |from: usize, to: usize| self.process(from).is_some_and(|process| self.has_evicted(&process, to));
            let others: Vec<usize> = (0..self.size()).filter(|other| evicts(kept, *other) || evicts(*other, kept)).collect();
            others.into_iter().for_each(|machine| self.delete(machine, ""));
            self.accept_loss(0);
            return true;
        }
        if let Some((machine, _)) = naming("had begun to join the fleet").next() {
            self.delete(*machine, "");
            return true;
        }
        if naming("`causeway raft recover`").any(|(machine, _)| self.recover(*machine)) {
            return true;
        }
        let stale = naming("`causeway node evict ").flat_map(|(_, problems)| problems.split("`causeway node evict ").skip(1));
        let stale: std::collections::BTreeSet<&str> = stale.filter_map(|rest| rest.split('`').next()).collect();
        if let Some(voter) = self.any_voter().filter(|_| !stale.is_empty()) {
            stale.into_iter().for_each(|node| self.evict(voter, node.to_owned()));
            return true;
        }
        // Every copy of the state is gone.
        if naming("`causeway cluster init`").count() == self.size() {
            self.history = crate::history::History::default();
            self.init(0);
            return true;
        }
        false
    }

    /// A last write reaches every node, and every node has all that was acknowledged.
    fn check_end_state(&mut self) -> Checked {
        self.history.paused = true;
        self.run_for(Duration::from_secs(3))?;
        for (machine, process) in self.running() {
            self.check_writes_at(machine, &process, u64::MAX)?;
            self.check_secrets_at(machine, &process)?;
        }
        let voter = self.any_voter().unwrap();
        for connection in self.clients.connections.into_iter().flatten() {
            self.read_claim(voter, connection, true);
        }
        self.write_settings(voter);
        self.run_for(Duration::from_secs(2))?;
        invariant!(self.last_write_succeeded(), "convergence: a healthy fleet refuses a write at n{voter}");
        self.running().iter().try_for_each(|(machine, process)| self.check_writes_at(*machine, process, u64::MAX))?;
        self.log(format_args!("healthy; {} packets were delivered", self.clients.delivered));
        Ok(())
    }
}
