//! Writes and consistent reads at random nodes, and what must become of them. Invariants 1 and 2: one history, nothing acknowledged is lost.
//!
//! Each side of a split is checked on its own. A recovery inherits the writes whose loss the operator has not accepted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use causeway_control::Secret;
use causeway_control::testing::sim::{Applied, Replica, Side, state_checksum};
use causeway_proto::id::NodeId;
use causeway_proto::presence::Rank;
use causeway_rpc::v1;
use rand::Rng;
use rand::seq::IndexedRandom;

use crate::clients::Connection;
use crate::process::Process;
use crate::world::{Checked, SETTLE_TIME, World, invariant};

const SECRETS_MAX: usize = 8;

#[derive(Default)]
pub(crate) struct History {
    /// Each write of the map settings. Its position, plus one, is the value that it writes.
    writes: Vec<Write>,
    secrets: Vec<Write>,
    /// The claims that consistent reads have returned.
    read: BTreeSet<(Side, Rank)>,
    /// The first node seen at each index of a log, and its state there.
    checksums: BTreeMap<(Side, u64), (usize, u32)>,
    /// What each machine had applied last.
    positions: BTreeMap<usize, (Applied, Replica)>,
    /// The highest index that was applied on each side.
    furthest: BTreeMap<Side, u64>,
    /// For each node that has accepted a recovery: its side, and the index up to which nothing may be lost.
    recoveries: BTreeMap<NodeId, (Side, u64)>,
    /// The sides on which a voter went back to an older disk, after which Raft guarantees nothing.
    rewound: BTreeSet<Side>,
    pub(crate) paused: bool,
}

struct Write {
    started_at: Duration,
    acknowledged_at: Option<Duration>,
    /// The sides that must have it, each with the index from which they do.
    durable_by: BTreeMap<Side, u64>,
}

impl History {
    pub(crate) fn last_replica(&self, machine: usize) -> Replica {
        self.positions.get(&machine).map(|(_, replica)| replica.clone()).unwrap_or_default()
    }

    pub(crate) fn rewind(&mut self, side: Option<Side>) {
        self.rewound.extend(side);
    }

    pub(crate) fn is_rewound(&self, side: &Side) -> bool {
        self.rewound.contains(side)
    }

    /// Whether there has been more than one fleet or history, or a voter's disk went back.
    pub(crate) fn has_forked(&self) -> bool {
        self.furthest.len() > 1 || !self.recoveries.is_empty() || !self.rewound.is_empty()
    }

    /// Whether a recovery has begun a later history of this fleet.
    pub(crate) fn is_superseded(&self, side: &Side) -> bool {
        self.furthest.keys().any(|other| other.fleet_id == side.fleet_id && other.history > side.history)
            || self.recoveries.values().any(|(parent, _)| parent == side)
    }

    /// An operator has recovered at `process`, and accepted the loss of whatever lies beyond `kept_index`.
    pub(crate) fn accept_loss(&mut self, process: &Process, kept_index: u64) {
        self.recoveries.extend(process.replica().side.map(|side| (process.id(), (side, kept_index))));
    }

    fn inherit(&mut self, side: &Side) {
        let recovery = self.recoveries.remove(&NodeId(side.history.1));
        let Some((parent, kept_index)) = recovery.filter(|(parent, _)| !self.is_rewound(parent)) else { return };
        for write in self.writes.iter_mut().chain(&mut self.secrets) {
            if write.durable_by.get(&parent).is_some_and(|index| *index <= kept_index) {
                write.durable_by.insert(side.clone(), 0);
            }
        }
    }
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

    /// The side whose log the machine's node follows.
    fn side_of(&self, machine: usize) -> Option<Side> {
        self.process(machine)
            .filter(|process| !process.is_on_checkpoint())?
            .replica()
            .side
            .filter(|side| !self.history.is_rewound(side))
    }

    /// Runs a write, and records it in one of the history's lists.
    fn write(
        &mut self,
        machine: usize,
        list: fn(&mut History) -> &mut Vec<Write>,
        request: impl Future<Output = bool> + Send + 'static,
    ) {
        let (position, side, started_at) = (list(&mut self.history).len(), self.side_of(machine), self.now());
        list(&mut self.history).push(Write { started_at, acknowledged_at: None, durable_by: BTreeMap::new() });
        self.request(machine, request, move |world, is_acknowledged| {
            if is_acknowledged {
                let side = world.side_of(machine).filter(|now| Some(now) == side.as_ref());
                let durable_by = side.into_iter().map(|side| (side.clone(), world.history.furthest[&side])).collect();
                let write = Write { started_at, acknowledged_at: Some(world.now()), durable_by };
                list(&mut world.history)[position] = write;
            }
            Ok(())
        });
    }

    pub(crate) fn write_settings(&mut self, machine: usize) {
        let (admin, value) = (self.process(machine).unwrap().handles.admin.clone(), self.history.writes.len() + 1);
        self.write(machine, |history| &mut history.writes, async move {
            admin.set_map_settings(settings(value), false).await.is_ok()
        });
    }

    pub(crate) fn write_secret(&mut self, machine: usize) {
        let (secrets, number) = (self.process(machine).unwrap().handles.tx3_identities.clone(), self.history.secrets.len());
        if number < SECRETS_MAX {
            self.write(
                machine,
                |history| &mut history.secrets,
                async move { secrets.store(&secret(number), None).await.is_ok() },
            );
        }
    }

    /// Once a consistent read has returned a claim, every later one does, for as long as the client stays.
    pub(crate) fn read_claim(&mut self, machine: usize, connection: Connection, is_committed: bool) {
        let Some(side) = self.side_of(machine) else { return };
        let was_read = self.history.read.contains(&(side.clone(), connection.rank));
        let admin = self.process(machine).unwrap().handles.admin.clone();
        self.request(machine, async move { admin.consistent_claims(connection.key.into()).await }, move |world, reply| {
            let Some(claims) = reply.ok().filter(|_| world.side_of(machine).as_ref() == Some(&side)) else { return Ok(()) };
            if claims.iter().any(|claim| claim.rank == connection.rank) {
                world.history.read.insert((side, connection.rank));
                return Ok(());
            }
            let stayed = world.clients.connections.iter().flatten().any(|now| now.rank == connection.rank);
            let is_evicted = world.operator.has_evicted(connection.rank.node);
            let is_due = (was_read || is_committed) && stayed && world.holder(&connection).is_some() && !is_evicted;
            invariant!(!is_due, "linearizability: a consistent read at n{machine} misses a claim of n{}", connection.machine);
            Ok(())
        });
    }

    /// Compares each node's state with that of the first node that was at the same position.
    pub(crate) fn check_replicas(&mut self) -> Checked {
        for (machine, process) in self.running() {
            let applied = process.applied();
            if self.history.positions.get(&machine).is_some_and(|(last, _)| *last == applied) {
                continue;
            }
            let replica = process.replica();
            self.history.positions.insert(machine, (applied, replica.clone()));
            let Some(side) = replica.side.filter(|_| !process.is_on_checkpoint()) else { continue };
            if !self.history.furthest.contains_key(&side) {
                self.begin_side(machine, &side)?;
            }
            if self.machines[machine].fleet.replace(side.fleet_id.clone()).is_none() {
                // It has joined.
                self.disturb();
            }
            let (index, checksum) = (applied.index, state_checksum(&process.handles));
            let furthest = self.history.furthest.entry(side.clone()).or_default();
            *furthest = index.max(*furthest);
            if !self.history.is_rewound(&side) {
                let (first, expected) = *self.history.checksums.entry((side, index)).or_insert((machine, checksum));
                invariant!(checksum == expected, "one history: n{machine} and n{first} have different state at index {index}");
            }
        }
        Ok(())
    }

    fn begin_side(&mut self, machine: usize, side: &Side) -> Checked {
        self.log(format_args!("n{machine} begins generation {} of the fleet {:.6}", side.history.0, side.fleet_id));
        let is_unasked = side.history.0 == 0 && !self.operator.has_run_init;
        let other = self.machines.iter().position(|machine| machine.fleet.is_some()).filter(|_| is_unasked);
        invariant!(other.is_none(), "one history: n{machine} forms a second fleet by itself, beside that of n{}", other.unwrap());
        self.history.inherit(side);
        self.disturb();
        Ok(())
    }

    pub(crate) fn check_acknowledged_writes(&self) -> Checked {
        self.running().iter().try_for_each(|(machine, process)| self.check_writes_at(*machine, process, process.applied().index))
    }

    /// Checks that a node has every write that was durable by `index`, or one that could have followed it.
    pub(crate) fn check_writes_at(&self, machine: usize, process: &Process, index: u64) -> Checked {
        let Some(side) = self.side_of(machine) else { return Ok(()) };
        let is_due = |write: &Write| write.durable_by.get(&side).is_some_and(|durable_by| *durable_by <= index);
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

    /// Whether the last write of the settings was acknowledged, and every node has it.
    pub(crate) fn has_last_write_spread(&self) -> bool {
        self.history.writes.last().is_some_and(|write| write.acknowledged_at.is_some())
            && self.running().iter().all(|(_, process)| value_at(process) == self.history.writes.len())
    }
}
