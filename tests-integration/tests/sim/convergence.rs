//! The start and the end of a run. Invariant 5: when the faults stop, the fleet becomes healthy, by itself or by the commands that it names.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use causeway_proto::checks::{Code, Finding};
use causeway_proto::id::NodeId;

use crate::clients::BOUND;
use crate::hardware::Disk;
use crate::plan::{Action, Formation};
use crate::process::{Exit, Process};
use crate::world::{Checked, World, invariant};

/// The operator waits this long for a command to show its effect.
const REPAIR_INTERVAL: Duration = Duration::from_secs(8);
/// The fleet may go this long without being healthy or naming a remedy that is accepted.
const STUCK_MAX: Duration = Duration::from_secs(45);
/// That a write takes to reach every node, or a restarted node to catch up.
const ROUND_TRIPS_MAX: u32 = 10;

/// What a message tells the operator to do, in the order in which the operator tries them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Remedy {
    /// Create `identity/rejoin` on an evicted machine.
    Readmit(usize),
    /// Of a process that reuses an epoch.
    Restart(usize),
    /// Take the forgotten last step of a key rotation.
    InstallKey(usize),
    /// Start a machine with this retired key, and the current one as its next key.
    Unseal(usize, usize),
    DeleteLog(usize),
    Rejoin(usize),
    Recover(usize),
    Evict(NodeId),
    Init,
    /// Create `identity/rejoin` and restart, if no node has a log.
    Reset(usize),
}

impl World {
    pub(crate) fn is_healthy(&self) -> bool {
        let running = self.running();
        let is_healthy = |status: causeway_rpc::v1::ClusterStatus| status.healthy && status.nodes.len() == self.size();
        running.len() == self.size() && running.iter().all(|(_, process)| is_healthy(process.status()))
    }

    pub(crate) fn form_fleet(&mut self, formation: Formation) -> Checked {
        self.history.paused = true;
        self.apply(Action::StartAll)?;
        self.run_until(BOUND, |world| world.running().len() == world.size())?;
        if formation == Formation::Init {
            self.init(0, self.size());
        }
        invariant!(self.run_until(BOUND, Self::is_healthy)?, "convergence: the fleet does not form");
        self.history.paused = false;
        let voter = self.any_voter().unwrap();
        self.write_secret(voter);
        self.write_settings(voter);
        self.run_for(Duration::from_secs(3))
    }

    pub(crate) fn converge(&mut self) -> Checked {
        self.log("all faults end");
        for machine in 0..self.size() {
            self.hardware.lock().machines[machine].clock_offset_s = 0;
            self.set_disk(machine, Disk::Sound);
            self.write_usage(machine);
        }
        self.apply(Action::HealNetwork)?;
        self.apply(Action::StartAll)?;
        self.disturb();
        self.clients.frozen = true;
        // No remedy is applied twice, and none deletes a data directory.
        let (mut applied, mut progress_at, mut patience) = (BTreeSet::new(), self.now(), BOUND + Duration::from_secs(1));
        while !self.stays_healthy(std::mem::replace(&mut patience, REPAIR_INTERVAL))? {
            let advice = if self.operator.may_need_repairs { &self.advice() - &applied } else { BTreeSet::new() };
            if let Some(remedy) = advice.into_iter().find(|remedy| self.follow(*remedy)) {
                applied.insert(remedy);
                progress_at = self.now();
            }
            invariant!(self.now() < progress_at + STUCK_MAX, "convergence: the fleet is not healthy after {applied:?}");
        }
        invariant!((0..self.size()).all(|machine| self.has_usage(machine)), "convergence: a remedy has deleted usage records");
        self.check_end_state()
    }

    /// Whether the fleet becomes healthy within `limit`, and still is when the writes under way have finished.
    fn stays_healthy(&mut self, limit: Duration) -> Checked<bool> {
        self.history.paused = false;
        if !self.run_until(limit, Self::is_healthy)? {
            return Ok(false);
        }
        self.history.paused = true;
        self.run_for(Duration::from_secs(3) + ROUND_TRIPS_MAX * self.round_trip)?;
        Ok(self.is_healthy())
    }

    /// The remedies that exit messages and statuses name.
    fn advice(&self) -> BTreeSet<Remedy> {
        let evicted =
            (0..self.size()).filter(|machine| self.machines[*machine].last_exit.as_ref().is_some_and(Exit::is_eviction));
        let mut advice: BTreeSet<Remedy> = evicted.map(Remedy::Readmit).collect();
        for (machine, process) in self.running() {
            advice.extend(process.findings().iter().flat_map(|finding| self.remedies_in(machine, finding)));
            let says = |text: &str| process.findings().iter().any(|finding| finding.message.contains(text));
            if says("the fleet's key into `mesh_key_file`") && self.operator.rotation.is_none() {
                advice.extend((0..self.size()).filter(|other| self.keys(*other).1.is_some()).map(Remedy::InstallKey));
            }
            if says("start the leader once with that key") && process.raft().leader == process.id().0 {
                advice.extend((0..self.operator.retired_keys.len()).map(|key| Remedy::Unseal(machine, key)));
            }
        }
        advice
    }

    /// Reads a message as an operator would.
    fn remedies_in(&self, observer: usize, finding: &Finding) -> Vec<Remedy> {
        let text = finding.message.as_str();
        let named = text.split_once("` on node `n").and_then(|(_, rest)| rest[..1].parse().ok());
        let machine = named.or_else(|| self.host_of(finding.node?)).unwrap_or(observer);
        let is_logless = |(other, process): &(usize, Rc<Process>)| {
            let raft = process.raft();
            self.machines[*other].lost_log.is_some()
                || process.replica().members.is_empty()
                || (raft.stopped_because.is_empty() && raft.last_log_index == 0)
        };
        let is_all_lost = self.running().iter().all(is_logless);
        let commands = [
            ("`causeway node rejoin", Some(Remedy::Rejoin(machine))),
            ("`causeway raft recover", Some(Remedy::Recover(machine))),
            ("If this lasts, restart it", self.machines[machine].reuses_epoch.then_some(Remedy::Restart(machine))),
            ("Delete `raft`", Some(Remedy::DeleteLog(machine))),
            ("`causeway node evict ", finding.node.filter(|id| self.machine_of(id.0).is_none()).map(Remedy::Evict)),
            (
                "`causeway cluster init`",
                self.running().iter().all(|(_, node)| node.replica().members.is_empty()).then_some(Remedy::Init),
            ),
            ("`identity/rejoin`", is_all_lost.then_some(Remedy::Reset(machine))),
        ];
        let mut found: Vec<_> =
            commands.into_iter().filter_map(|(command, remedy)| Some((text.find(command)?, remedy?))).collect();
        found.sort_unstable();
        // A split names its recommended remedy first. If a rejoin is refused, the refusal names the other.
        if finding.code == Code::FleetSplit && matches!(found.first(), Some((_, Remedy::Recover(_)))) {
            found.truncate(1);
        }
        found.into_iter().map(|(_, remedy)| remedy).collect()
    }

    /// Returns whether the remedy was accepted.
    fn follow(&mut self, remedy: Remedy) -> bool {
        match remedy {
            Remedy::Readmit(machine) | Remedy::Reset(machine) => {
                self.log(format_args!("n{machine}$ touch identity/rejoin"));
                self.stop(machine);
                std::fs::write(self.data_dir(machine).join("identity/rejoin"), "").unwrap();
                (self.machines[machine].fleet, self.machines[machine].lost_log) = (None, None);
                self.start(machine)
            }
            Remedy::DeleteLog(machine) => {
                self.log(format_args!("n{machine}$ rm -r raft"));
                self.disturb();
                self.delete_log(machine)
            }
            Remedy::InstallKey(machine) => {
                self.log(format_args!("install the fleet's mesh key on n{machine}"));
                self.set_keys(machine, self.keys(machine).1.unwrap(), None);
                self.disturb();
                true
            }
            Remedy::Unseal(machine, retired) => {
                self.log(format_args!("start n{machine} with a retired mesh key"));
                let (key, next) = self.keys(machine);
                self.stop(machine);
                self.set_keys(machine, self.operator.retired_keys[retired].clone(), next.or(Some(key)));
                self.start(machine)
            }
            Remedy::Restart(machine) => self.restart_if_running(machine),
            Remedy::Rejoin(machine) => self.rejoin(machine),
            Remedy::Recover(machine) => self.recover(machine),
            Remedy::Evict(node) => {
                let can_evict = |process: &Process| {
                    process.status().quorum
                        && process.handles.status.is_voter(process.id())
                        && process.replica().members.contains(&node)
                };
                let voter = self.running().into_iter().find(|(_, process)| can_evict(process));
                voter.is_some_and(|(voter, _)| self.evict(voter, node))
            }
            Remedy::Init => self.init(0, self.size()),
        }
    }

    /// A last write reaches every node, and every node has all that was acknowledged.
    fn check_end_state(&mut self) -> Checked {
        for (machine, process) in self.running() {
            self.check_writes_at(machine, &process, u64::MAX)?;
            self.check_secrets_at(machine, &process)?;
        }
        let voter = self.any_voter().unwrap();
        for connection in self.clients.connections.into_iter().flatten() {
            self.read_claim(voter, connection, true);
        }
        self.write_settings(voter);
        self.run_for(Duration::from_secs(2) + ROUND_TRIPS_MAX * self.round_trip)?;
        invariant!(self.has_last_write_spread(), "convergence: a write at n{voter} does not reach every node of a healthy fleet");
        self.running().iter().try_for_each(|(machine, process)| self.check_writes_at(*machine, process, u64::MAX))?;
        self.log(format_args!("healthy; {} packets were delivered", self.clients.delivered));
        Ok(())
    }
}
