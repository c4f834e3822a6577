//! Operator commands. They run concurrently with everything else, and a crash interrupts them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use causeway_control::testing::sim::{self, is_rebuilding};
use causeway_control::{Admin, AdminError, EvictionCost};
use causeway_proto::id::NodeId;
use causeway_proto::key::MeshKey;
use causeway_rpc::reason::Reason;
use causeway_rpc::v1;
use futures::FutureExt;
use rand::seq::IndexedRandom;

use crate::hardware::host_name;
use crate::plan::Target;
use crate::process::Process;
use crate::world::{Checked, World, invariant};

/// Returns `None` while the request is in progress.
type Pending = Box<dyn FnMut(&mut World) -> Option<Checked>>;

#[derive(Default)]
pub(crate) struct Operator {
    pending: Vec<Pending>,
    recovered: Vec<usize>,
    /// The number of commands to evict each node that were not refused.
    evictions: BTreeMap<NodeId, usize>,
    /// The voters that recoveries have given up.
    pub(crate) given_up: BTreeSet<NodeId>,
    /// The nodes whose removal some node has applied.
    pub(crate) removed: BTreeSet<NodeId>,
    /// The nodes that have accepted `node rejoin`.
    pub(crate) rejoining: BTreeSet<NodeId>,
    /// The nodes that were asked to drain.
    pub(crate) drained: BTreeSet<NodeId>,
    pub(crate) has_run_init: bool,
    pub(crate) may_need_repairs: bool,
    pub(crate) last_command_failed: bool,
    pub(crate) backed_up: Option<usize>,
    /// A rotation waits for status to ask for its last step, which may be forgotten on one machine.
    pub(crate) rotation: Option<(MeshKey, Option<usize>)>,
    /// The keys that rotations have replaced.
    pub(crate) retired_keys: Vec<MeshKey>,
}

impl Operator {
    /// Whether a command to evict `node` may have taken effect.
    pub(crate) fn has_evicted(&self, node: NodeId) -> bool {
        self.evictions.get(&node).is_some_and(|commands| *commands > 0)
    }
}

impl World {
    /// Runs `request` on a node, and `then` with its reply, unless the node dies first.
    pub(crate) fn request<T: Send + 'static>(
        &mut self,
        machine: usize,
        request: impl Future<Output = T> + Send + 'static,
        then: impl FnOnce(&mut Self, T) -> Checked + 'static,
    ) {
        let (mut task, mut then) = (self.process(machine).unwrap().runtime.spawn(request), Some(then));
        self.operator.pending.push(Box::new(move |world| {
            let reply = task.is_finished().then(|| tokio::task::unconstrained(&mut task).now_or_never())??;
            Some(reply.map_or(Ok(()), |reply| then.take().unwrap()(world, reply)))
        }));
    }

    pub(crate) fn collect_replies(&mut self) -> Checked {
        for mut pending in std::mem::take(&mut self.operator.pending) {
            match pending(self) {
                Some(checked) => checked?,
                None => self.operator.pending.push(pending),
            }
        }
        Ok(())
    }

    /// Runs a command, logs its outcome, and passes it to `then`.
    fn command<T: Send + 'static>(
        &mut self,
        machine: usize,
        name: String,
        request: impl Future<Output = Result<T, AdminError>> + Send + 'static,
        then: impl FnOnce(&mut Self, Result<T, AdminError>) -> Checked + 'static,
    ) -> bool {
        self.operator.last_command_failed = false;
        self.request(machine, request, move |world, reply| {
            let outcome = reply.as_ref().map_or_else(ToString::to_string, |_| "ok".to_owned());
            world.log(format_args!("n{machine}$ causeway {name}: {outcome}"));
            world.operator.last_command_failed = reply.is_err();
            then(world, reply)
        });
        true
    }

    /// Runs a command that replies at once. If its own write fails, the reply reports that, and the log is not affected.
    fn run_at_once<T>(&self, machine: usize, process: &Process, command: impl FnOnce(&Admin) -> T) -> T {
        let (_clock, failed_at) = (process.runtime.enter(), self.hardware.lock().machines[machine].disk_failed_at);
        let reply = command(&process.handles.admin);
        self.hardware.lock().machines[machine].disk_failed_at = failed_at;
        reply
    }

    /// A running voter if there is one, preferably with quorum.
    pub(crate) fn any_voter(&mut self) -> Option<usize> {
        let voters = self.running().into_iter().filter(|(_, process)| process.handles.status.is_voter(process.id()));
        let (able, unable): (Vec<_>, Vec<_>) = voters.partition(|(_, process)| process.status().quorum);
        able.choose(&mut self.rng).or(unable.first()).map(|(machine, _)| *machine)
    }

    pub(crate) fn init(&mut self, machine: usize, expected_nodes: usize) -> bool {
        let Some(process) = self.process(machine) else { return false };
        let (admin, name) = (process.handles.admin.clone(), format!("cluster init --expect {expected_nodes}"));
        let request = v1::InitClusterRequest { expected_nodes: expected_nodes as u32, wait_ms: 10_000, ..Default::default() };
        self.operator.has_run_init = true;
        self.command(machine, name, async move { admin.form_fleet(request).await }, |_, _| Ok(()))
    }

    /// Returns whether the node accepted.
    pub(crate) fn recover(&mut self, machine: usize) -> bool {
        let Some(process) = self.process(machine) else { return false };
        // The command must not discard what a sound node in plain sight has applied.
        let is_in_sight = |other: usize| {
            self.stable_for() >= Duration::from_secs(3)
                && self.are_peers(machine, other)
                && self.are_peers(other, machine)
                && self.has_sound_storage(other)
        };
        let survivors = self.running().into_iter().filter(|(other, _)| *other == machine || is_in_sight(*other));
        let with_log = survivors.filter(|(_, process)| !is_rebuilding(&process.handles));
        let kept_index = with_log.map(|(_, process)| process.applied().index).max().unwrap_or(0);
        let reply = self.run_at_once(machine, &process, |admin| admin.recover(true));
        let outcome = reply.as_ref().map_or_else(ToString::to_string, |lost| format!("ok, gives up {} voters", lost.len()));
        self.log(format_args!("n{machine}$ causeway raft recover --accept-loss: {outcome}"));
        let Ok(lost) = reply else { return false };
        self.operator.recovered.push(machine);
        self.operator.given_up.extend(lost);
        self.history.accept_loss(&process, kept_index);
        self.disturb();
        true
    }

    /// Returns whether the node accepted.
    pub(crate) fn rejoin(&mut self, machine: usize) -> bool {
        let Some(process) = self.process(machine) else { return false };
        let reply = self.run_at_once(machine, &process, |admin| admin.rejoin(true));
        let outcome = reply.as_ref().map_or_else(ToString::to_string, |()| "ok".to_owned());
        self.log(format_args!("n{machine}$ causeway node rejoin --accept-loss: {outcome}"));
        if reply.is_ok() {
            self.operator.rejoining.insert(process.id());
            (self.machines[machine].fleet, self.machines[machine].lost_log) = (None, None);
        }
        reply.is_ok()
    }

    pub(crate) fn restart_recovered(&mut self) -> bool {
        let recovered = std::mem::take(&mut self.operator.recovered);
        self.on_each(recovered, Self::restart_if_running)
    }

    /// A voter must not get the maintenance lease while another one is unavailable.
    pub(crate) fn drain(&mut self, machine: usize) -> bool {
        let Some(process) = self.process(machine) else { return false };
        let (admin, id, voters) = (process.handles.admin.clone(), process.id(), sim::voter_sets(&process.handles));
        let may_hold_lease = !self.operator.drained.insert(id);
        let unavailable = voters.iter().flatten().copied().find(|voter| *voter != id && self.is_unavailable(*voter));
        let disturbed_at = self.disturbed_at;
        self.command(
            machine,
            "node drain".to_owned(),
            async move { admin.take_lease_for(Reason::Maintenance("test")).await },
            move |world, reply| {
                let is_unchanged = world.disturbed_at == disturbed_at
                    && world.process(machine).is_some_and(|process| sim::voter_sets(&process.handles) == voters);
                let is_unsafe = reply.is_ok() && is_unchanged && !may_hold_lease && voters.iter().any(|set| set.contains(&id));
                let other = unavailable.filter(|_| is_unsafe);
                invariant!(
                    other.is_none(),
                    "truthful status: the voter n{machine} may be drained, but {} is unavailable",
                    other.unwrap()
                );
                Ok(())
            },
        )
    }

    pub(crate) fn evict_machine(&mut self, machine: usize) -> bool {
        let (Some(id), Some(voter)) = (self.machines[machine].id, self.any_voter()) else { return false };
        self.evict(voter, id)
    }

    pub(crate) fn evict(&mut self, machine: usize, node: NodeId) -> bool {
        let (admin, name) = (self.process(machine).unwrap().handles.admin.clone(), format!("node evict {node}"));
        *self.operator.evictions.entry(node).or_default() += 1;
        let evict = async move { admin.evict_node(&node.to_string(), EvictionCost { alive: true, lose_quorum: false }).await };
        self.command(machine, name, evict, move |world, reply| {
            if matches!(reply, Err(AdminError::Refused(_) | AdminError::NotFound(_) | AdminError::Invalid(_))) {
                *world.operator.evictions.entry(node).or_default() -= 1;
            } else {
                world.disturb();
            }
            Ok(())
        })
    }

    pub(crate) fn set_voters(&mut self, voters: u8) -> bool {
        let machine = self.resolve(Target::Leader);
        let Some(process) = self.process(machine) else { return false };
        let voters: Vec<String> = (0..self.size()).filter(|voter| (voters >> voter) & 1 == 1).map(host_name).collect();
        let (admin, name) = (process.handles.admin.clone(), format!("cluster voters {}", voters.join(",")));
        let request = v1::InitClusterRequest { voters, change_voters: true, ..Default::default() };
        self.command(machine, name, async move { admin.form_fleet(request).await }, |_, _| Ok(()))
    }

    /// Writes a machine's key files, and reloads its node.
    pub(crate) fn set_keys(&self, machine: usize, key: MeshKey, next: Option<MeshKey>) {
        if let Some(process) = &self.machines[machine].slot.borrow().process {
            let _changed = process.handles.mesh_keys.take_up(&key, next.as_ref());
        }
        let config = &mut self.machines[machine].slot.borrow_mut().config;
        (config.mesh_key, config.mesh_key_next) = (key, next);
    }

    pub(crate) fn keys(&self, machine: usize) -> (MeshKey, Option<MeshKey>) {
        let config = &self.machines[machine].slot.borrow().config;
        (config.mesh_key.clone(), config.mesh_key_next.clone())
    }

    pub(crate) fn begin_rotation(&mut self, forgotten: Option<usize>) -> bool {
        let is_idle = (0..self.size()).all(|machine| self.keys(machine).1.is_none());
        if is_idle {
            self.log("install the next mesh key everywhere");
            let next = MeshKey::generate();
            (0..self.size()).for_each(|machine| self.set_keys(machine, self.keys(machine).0, Some(next.clone())));
            self.operator.rotation = Some((next, forgotten));
        }
        is_idle
    }

    /// Takes the last step of a rotation as soon as any node's status asks for it.
    pub(crate) fn continue_rotation(&mut self) {
        if self.operator.rotation.is_none() || !self.now().as_millis().is_multiple_of(50) {
            return;
        }
        let asks = |status: v1::ClusterStatus| status.mesh_key_rotation.is_some_and(|rotation| rotation.next_key_in_use);
        if self.running().iter().any(|(_, process)| asks(process.status())) {
            let (next, forgotten) = self.operator.rotation.take().unwrap();
            self.operator.retired_keys.push(self.keys(0).0);
            self.log(format_args!("replace the old mesh key everywhere, except on {forgotten:?}"));
            (0..self.size())
                .filter(|machine| Some(*machine) != forgotten)
                .for_each(|machine| self.set_keys(machine, next.clone(), None));
            self.disturb();
        }
    }
}
