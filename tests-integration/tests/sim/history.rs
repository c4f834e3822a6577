//! Writes and consistent reads at random nodes, and what must become of them. Invariants 1 and 2: one history, nothing acknowledged is lost.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use causeway_control::Secret;
use causeway_control::testing::sim::{Applied, state_checksum};
use causeway_proto::presence::Rank;
use causeway_rpc::wire::v1;
use rand::Rng;
use rand::seq::IndexedRandom;

use crate::clients::{BOUND, Connection};
use crate::process::Process;
use crate::world::{Checked, SETTLE_TIME, World, invariant};

const SECRETS_MAX: usize = 8;

#[derive(Default)]
pub(crate) struct History {
    /// Each write of the map settings. Its position, plus one, is the value that it writes.
    writes: Vec<Write>,
    secrets: Vec<Write>,
    /// When a consistent read first returned each claim.
    read_at: BTreeMap<Rank, Duration>,
    /// The first node seen at each position of the log, and its state there.
    checksums: BTreeMap<(u64, (u64, u64)), (usize, u32)>,
    positions: BTreeMap<usize, Applied>,
    /// Whether any recovery was accepted. Only then may one index hold different entries.
    recovered: bool,
    /// A recovery was accepted, and the nodes that it gave up may not have met it yet.
    pub(crate) forked: bool,
    pub(crate) paused: bool,
}

#[derive(Clone, Copy)]
struct Write {
    started_at: Duration,
    acknowledged_at: Option<Duration>,
    /// The entry is at or below this index. `None` unless it is acknowledged, or once an operator has accepted its loss.
    durable_by: Option<u64>,
}

fn settings(value: usize) -> v1::DerpMapSettings {
    let region = v1::DerpRegionSettings { id: 999, score: Some(value as f64), ..Default::default() };
    v1::DerpMapSettings { grace_s: SETTLE_TIME.as_secs() as u32, regions: vec![region], ..Default::default() }
}

fn value_at(process: &Process) -> usize {
    process.handles.admin.map_settings().regions.first().and_then(|region| region.score).map_or(0, |score| score as usize)
}

fn secret(number: usize) -> Secret {
    Secret { name: format!("secret-{number}"), value: vec![number as u8; 8].into() }
}

impl World {
    pub(crate) fn read_and_write(&mut self) {
        let running = self.running();
        let Some((machine, _)) = running.choose(&mut self.rng).filter(|_| !self.history.paused) else { return };
        match self.rng.random_range(0..20) {
            0 => self.write_secret(*machine),
            1..8 => self.write_settings(*machine),
            8..12 => {
                if let Some(connection) = *self.clients.connections.choose(&mut self.rng).unwrap() {
                    self.read_claim(*machine, connection, false);
                }
            }
            _ => {}
        }
    }

    fn new_write(&self) -> Write {
        Write { started_at: self.now(), acknowledged_at: None, durable_by: None }
    }

    fn acknowledged(&self, write: Write) -> Write {
        let newest = self.history.positions.values().max_by_key(|applied| (applied.proposer, applied.index));
        let furthest = self.running().iter().map(|(_, process)| process.applied().index).chain(newest.map(|at| at.index)).max();
        Write { acknowledged_at: Some(self.now()), durable_by: furthest.filter(|_| !self.history.forked), ..write }
    }

    pub(crate) fn write_settings(&mut self, machine: usize) {
        let (write, position) = (self.new_write(), self.history.writes.len());
        self.history.writes.push(write);
        let admin = self.process(machine).unwrap().handles.admin.clone();
        self.request(machine, async move { admin.set_map_settings(settings(position + 1), false).await }, move |world, reply| {
            if reply.is_ok() {
                world.history.writes[position] = world.acknowledged(write);
            }
            Ok(())
        });
    }

    pub(crate) fn write_secret(&mut self, machine: usize) {
        let (write, position) = (self.new_write(), self.history.secrets.len());
        if position == SECRETS_MAX {
            return;
        }
        self.history.secrets.push(write);
        let secrets = self.process(machine).unwrap().handles.tx3_identities.clone();
        self.request(machine, async move { secrets.put(&secret(position), None).await }, move |world, reply| {
            if reply.is_ok() {
                world.history.secrets[position] = world.acknowledged(write);
            }
            Ok(())
        });
    }

    /// Once a consistent read has returned a claim, every later one does, for as long as the client stays.
    pub(crate) fn read_claim(&mut self, machine: usize, connection: Connection, is_committed: bool) {
        let was_read = self.history.read_at.contains_key(&connection.rank);
        let admin = self.process(machine).unwrap().handles.admin.clone();
        self.request(machine, async move { admin.consistent_claims(connection.key.into()).await }, move |world, reply| {
            let Some(claims) = reply.ok().filter(|_| !world.history.forked) else { return Ok(()) };
            if claims.iter().any(|claim| claim.rank == connection.rank) {
                let now = world.now();
                world.history.read_at.entry(connection.rank).or_insert(now);
                return Ok(());
            }
            let stayed = world.clients.connections.iter().flatten().any(|now| now.rank == connection.rank);
            let is_evicted = world.running().iter().any(|(_, process)| world.has_evicted(process, connection.machine));
            let is_due = (was_read || is_committed) && stayed && world.holder(&connection).is_some() && !is_evicted;
            invariant!(!is_due, "linearizability: a consistent read at n{machine} misses a claim of n{}", connection.machine);
            Ok(())
        });
    }

    /// An operator has accepted the loss of whatever lies beyond `kept_index`.
    pub(crate) fn accept_loss(&mut self, kept_index: u64) {
        let kept_index = if self.history.forked { 0 } else { kept_index };
        for write in self.history.writes.iter_mut().chain(&mut self.history.secrets) {
            write.durable_by.take_if(|index| *index > kept_index);
        }
        self.history.read_at.clear();
        (self.history.recovered, self.history.forked) = (true, true);
        self.disturb();
    }

    /// Compares each node's state with that of the first node that was at the same position.
    pub(crate) fn check_replicas(&mut self) -> Checked {
        for (machine, process) in self.running() {
            let applied = process.applied();
            if self.history.positions.insert(machine, applied) == Some(applied) || applied.index == 0 {
                continue;
            }
            let (index, checksum) = (applied.index, state_checksum(&process.handles));
            let position = (index, if self.history.recovered { applied.proposer } else { (0, 0) });
            let (first, expected) = *self.history.checksums.entry(position).or_insert((machine, checksum));
            invariant!(checksum == expected, "one history: n{machine} and n{first} have different state at index {index}");
        }
        Ok(())
    }

    pub(crate) fn check_acknowledged_writes(&mut self) -> Checked {
        let is_up_or_out = |machine: usize| self.process(machine).is_some() || self.machines[machine].is_out_of_fleet();
        if self.stable_for() >= BOUND && !self.hardware.lock().has_cuts() && (0..self.size()).all(is_up_or_out) {
            // Sides that have evicted each other stay apart until the operator chooses one.
            self.history.forked &= self.running().iter().any(|(machine, _)| self.rival_of(*machine).is_some());
        }
        if self.history.forked {
            return Ok(());
        }
        self.running().iter().try_for_each(|(machine, process)| self.check_writes_at(*machine, process, process.applied().index))
    }

    /// Checks that a node has every write that was durable by `index`, or one that could have followed it.
    pub(crate) fn check_writes_at(&self, machine: usize, process: &Process, index: u64) -> Checked {
        let is_due = |write: &Write| write.durable_by.is_some_and(|durable_by| durable_by <= index);
        let value = value_at(process);
        let finished_at =
            value.checked_sub(1).map_or(Some(Duration::ZERO), |position| self.history.writes[position].acknowledged_at);
        let lost =
            self.history.writes.iter().rposition(|write| is_due(write) && finished_at.is_some_and(|at| at < write.started_at));
        invariant!(
            lost.is_none(),
            "durability: n{machine} has settings {value}, but {} were acknowledged later",
            lost.unwrap() + 1
        );

        let names: BTreeSet<String> = process.handles.tx3_identities.names().into_iter().collect();
        let lost = self
            .history
            .secrets
            .iter()
            .enumerate()
            .find(|(number, write)| is_due(write) && !names.contains(&secret(*number).name));
        invariant!(lost.is_none(), "durability: n{machine} lacks the acknowledged secret {}", lost.unwrap().0);
        Ok(())
    }

    /// Checks that a node can unseal every secret that it has.
    pub(crate) fn check_secrets_at(&self, machine: usize, process: &Process) -> Checked {
        let (names, known) = (process.handles.tx3_identities.names(), process.handles.tx3_identities.known().unwrap_or_default());
        for secret in (0..self.history.secrets.len()).map(secret).filter(|secret| names.contains(&secret.name)) {
            invariant!(known.contains(&secret), "durability: n{machine} cannot unseal {}", secret.name);
        }
        Ok(())
    }

    /// Whether the last write of the settings was acknowledged.
    pub(crate) fn last_write_succeeded(&self) -> bool {
        self.history.writes.last().is_some_and(|write| write.acknowledged_at.is_some())
    }
}
