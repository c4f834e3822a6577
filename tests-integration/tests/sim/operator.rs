//! Operator commands. They run concurrently with everything else, and a crash interrupts them.

use std::collections::BTreeSet;
use std::time::Duration;

use causeway_control::testing::sim::is_rebuilding;
use causeway_control::{AdminError, EvictionCost};
use causeway_proto::id::NodeId;
use causeway_proto::key::MeshKey;
use causeway_rpc::wire::v1;
use futures::FutureExt;
use rand::seq::IndexedRandom;

use crate::hardware::host_name;
use crate::world::{Checked, World, invariant};

/// Returns `None` while the request is in progress.
type Pending = Box<dyn FnMut(&mut World) -> Option<Checked>>;

#[derive(Default)]
pub(crate) struct Operator {
    pending: Vec<Pending>,
    recovered: Vec<usize>,
    pub(crate) has_removed_nodes: bool,
    pub(crate) evicted: BTreeSet<NodeId>,
    /// A rotation waits for status to ask for its last step, which may be forgotten on one machine.
    rotation: Option<(MeshKey, Option<usize>)>,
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

    /// Runs a command and logs its outcome. `on_success` runs if it succeeds.
    fn command<T: Send + 'static>(
        &mut self,
        machine: usize,
        name: String,
        request: impl Future<Output = Result<T, AdminError>> + Send + 'static,
        on_success: impl FnOnce(&mut Self) -> Checked + 'static,
    ) {
        self.request(machine, request, move |world, reply| {
            let outcome = reply.as_ref().map_or_else(ToString::to_string, |_| "ok".to_owned());
            world.log(format_args!("n{machine}$ causeway {name}: {outcome}"));
            reply.map_or(Ok(()), |_| on_success(world))
        });
    }

    /// A running voter if there is one.
    pub(crate) fn any_voter(&mut self) -> Option<usize> {
        let voters = self.running().into_iter().filter(|(_, process)| process.handles.status.is_voter(process.id()));
        voters.map(|(machine, _)| machine).collect::<Vec<_>>().choose(&mut self.rng).copied()
    }

    pub(crate) fn init(&mut self, machine: usize) {
        let admin = self.process(machine).unwrap().handles.admin.clone();
        let request = v1::InitClusterRequest { expected_nodes: self.size() as u32, wait_ms: 10_000, ..Default::default() };
        self.command(machine, "cluster init".to_owned(), async move { admin.form_fleet(request).await }, |_| Ok(()));
    }

    /// Returns whether the node accepted.
    pub(crate) fn recover(&mut self, machine: usize) -> bool {
        let Some(process) = self.process(machine) else { return false };
        // The command must not discard what a sound node in plain sight has applied.
        let is_in_sight = |other: usize| {
            let hardware = self.hardware.lock();
            self.stable_for() >= Duration::from_secs(3)
                && hardware.can_dial(machine, other)
                && !hardware.machines[other].disk_full
        };
        let survivors = self.running().into_iter().filter(|(other, process)| {
            *other == machine || (is_in_sight(*other) && process.handles.view.hears(self.machines[machine].id.unwrap()))
        });
        let with_log = survivors.filter(|(_, process)| !is_rebuilding(&process.handles));
        let kept_index = with_log.map(|(_, process)| process.applied().index).max().unwrap_or(0);
        let reply = {
            let _clock = process.runtime.enter();
            process.handles.admin.recover(true)
        };
        let outcome = reply.as_ref().map_or_else(ToString::to_string, |lost| format!("ok, gives up {} voters", lost.len()));
        self.log(format_args!("n{machine}$ causeway raft recover --accept-loss: {outcome}"));
        if reply.is_ok() {
            self.operator.recovered.push(machine);
            self.operator.has_removed_nodes = true;
            self.accept_loss(kept_index);
        }
        reply.is_ok()
    }

    pub(crate) fn restart_recovered(&mut self) {
        for machine in std::mem::take(&mut self.operator.recovered) {
            if self.process(machine).is_some() {
                self.log(format_args!("restart n{machine}"));
                self.restart(machine);
            }
        }
    }

    /// A voter must not get the maintenance lease while another one is unavailable.
    pub(crate) fn drain(&mut self, machine: usize) {
        let Some(process) = self.process(machine) else { return };
        let (admin, id, voters) = (process.handles.admin.clone(), process.id().0, process.status().voters);
        let holds_lease = process.status().leases.iter().any(|lease| lease.node_id == id);
        let unavailable = voters.iter().filter(|voter| **voter != id).find_map(|voter| self.unavailable(*voter));
        self.command(machine, "node drain".to_owned(), async move { admin.take_lease("test").await }, move |world| {
            let is_unsafe =
                voters.contains(&id) && !holds_lease && world.newest_status().voters == voters && unavailable.is_some();
            invariant!(!is_unsafe, "truthful status: the voter n{machine} may be drained, but {}", unavailable.unwrap());
            Ok(())
        });
    }

    pub(crate) fn evict_machine(&mut self, machine: usize) {
        if let (Some(id), Some(voter)) = (self.machines[machine].id, self.any_voter()) {
            self.evict(voter, id.to_string());
        }
    }

    pub(crate) fn evict(&mut self, machine: usize, node: String) {
        let (admin, name) = (self.process(machine).unwrap().handles.admin.clone(), format!("node evict {node}"));
        self.operator.has_removed_nodes = true;
        let evict = async move { admin.evict_accepting(&node, EvictionCost { alive: true, lose_quorum: false }).await };
        self.command(machine, name, evict, |_| Ok(()));
    }

    pub(crate) fn set_voters(&mut self, first: usize) {
        let Some(machine) = self.any_voter() else { return };
        let voters: Vec<String> = (first..first + 3).map(|voter| host_name(voter % self.size())).collect();
        let (admin, name) =
            (self.process(machine).unwrap().handles.admin.clone(), format!("cluster voters {}", voters.join(",")));
        let request = v1::InitClusterRequest { voters, change_voters: true, ..Default::default() };
        self.command(machine, name, async move { admin.form_fleet(request).await }, |_| Ok(()));
    }

    /// Writes a machine's key files, and reloads its node.
    fn set_keys(&self, machine: usize, key: MeshKey, next: Option<MeshKey>) {
        if let Some(process) = self.process(machine) {
            let _changed = process.handles.mesh_keys.take_up(&key, next.as_ref());
        }
        let config = &mut self.machines[machine].slot.borrow_mut().config;
        (config.mesh_key, config.mesh_key_next) = (key, next);
    }

    fn keys(&self, machine: usize) -> (MeshKey, Option<MeshKey>) {
        let config = &self.machines[machine].slot.borrow().config;
        (config.mesh_key.clone(), config.mesh_key_next.clone())
    }

    pub(crate) fn begin_rotation(&mut self, forgotten: Option<usize>) {
        if (0..self.size()).all(|machine| self.keys(machine).1.is_none()) {
            self.log("install the next mesh key everywhere");
            let next = MeshKey::generate();
            (0..self.size()).for_each(|machine| self.set_keys(machine, self.keys(machine).0, Some(next.clone())));
            self.operator.rotation = Some((next, forgotten));
        }
    }

    /// Takes the last step of a rotation as soon as any node's status asks for it.
    pub(crate) fn continue_rotation(&mut self) {
        if self.operator.rotation.is_none() || !self.now().as_millis().is_multiple_of(50) {
            return;
        }
        let asks = |status: v1::ClusterStatus| status.mesh_key_rotation.is_some_and(|rotation| rotation.next_key_in_use);
        if self.running().iter().any(|(_, process)| asks(process.status())) {
            let (next, forgotten) = self.operator.rotation.take().unwrap();
            self.log(format_args!("replace the old mesh key everywhere, except on {forgotten:?}"));
            (0..self.size())
                .filter(|machine| Some(*machine) != forgotten)
                .for_each(|machine| self.set_keys(machine, next.clone(), None));
            self.disturb();
        }
    }
}
