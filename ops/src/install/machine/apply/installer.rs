//! Carries out the planned step of an apply on one server: installs, adopts, starts, reconfigures or removes its node.

use std::collections::BTreeSet;
use std::time::Duration;

use causeway_proto::id::NodeId;
use causeway_proto::key::MeshKey;
use causeway_proto::time::whole_ms;
use futures::future::try_join_all;

use super::checks::Checked;
use super::desired::Desired;
use super::inventory::Inventory;
use super::key_history::{self, Keys};
use super::plan::{Plan, Step, Task};
use super::programs::{self, Staged};
use super::server::Server;
use crate::base::failure::Failure;
use crate::base::output::note;
use crate::client::connection::DEFAULT_TIMEOUT;
use crate::install::machine::remote::birth;
use crate::install::machine::removal::{self, GONE_AFTER, Removal};
use crate::install::machine::spec::{Machine, Wanted};
use crate::install::machine::ssh::Ssh;
use crate::install::machine::staging;
use crate::install::paths::{ADOPTED, BIRTH, KEY_HISTORY, SSH_KEYS};
use crate::operate::leave::GoArgs;

const AUTHORIZE: &str = include_str!("authorize.sh");
/// How long a node may wait for the maintenance lease before it restarts or leaves.
const TURN_WAIT: Duration = Duration::from_mins(30);

/// The settings that are the same for every server.
pub(super) struct Installer<'a> {
    desired: &'a Desired,
    inventory: &'a Inventory,
    key: MeshKey,
    history: String,
    seeds: Vec<String>,
}

impl<'a> Installer<'a> {
    pub(super) fn new(desired: &'a Desired, plan: &Plan<'_>, keys: &Keys, inventory: &'a Inventory) -> Self {
        let key = keys.current.clone().unwrap_or_else(MeshKey::generate);
        let history = if keys.history.is_empty() { key_history::digest(&key) } else { keys.history.join("\n") };
        // Add the mesh addresses of the reachable members to the declared seeds. An adopted node may use another mesh port, and a
        // node that has yet to move or be removed is still at an undeclared address.
        let heard = plan.survey.all().flat_map(Server::heard).map(|member| member.mesh_addr.clone());
        let seeds: BTreeSet<String> = desired.seeds.iter().cloned().chain(heard).filter(|seed| !seed.is_empty()).collect();
        Self { desired, inventory, key, history, seeds: seeds.into_iter().collect() }
    }

    /// Does the part of `task` that needs no maintenance lease. Afterwards either the declared node is running, or the old node
    /// that it will replace still is.
    pub(super) async fn prepare(&self, task: &Task<'_>, checked: &Checked, has_policy: bool) -> Result<(), Failure> {
        let (name, found, release) = (task.name(), &task.server.found, self.desired.release.as_ref());
        match task.step {
            Step::Install => return self.install(task).await,
            Step::Replace => return Ok(()),
            Step::Keep | Step::Adopt | Step::Start => {}
        }
        let ssh = Ssh::to(&task.desired.machine).await?;
        if task.step == Step::Adopt {
            note(&format!("{name}: adopting the node"));
            ssh.write(ADOPTED, &found.config).await?;
            ssh.write(BIRTH, &birth(name, task.desired.node.generation)).await?;
        }
        if found.key_history.join("\n") != self.history {
            ssh.write(KEY_HISTORY, &self.history).await?;
        }
        // A running node gets new programs later, once it holds the lease.
        if task.step == Step::Start || checked.staged == Staged::Identical {
            programs::complete(&ssh, name, release, checked.staged).await?;
        }
        if let Some(node) = task.server.asked().filter(|_| checked.is_leaving) {
            let mut operator = node.open(DEFAULT_TIMEOUT).await?;
            let id = NodeId(operator.node_status().await?.node.unwrap_or_default().node_id);
            operator.undrain(id).await?;
        }
        if task.step == Step::Start {
            note(&format!("{name}: starting the node"));
            let mesh_key = found.key.is_none().then(|| self.key.expose_hex());
            ssh.settle(&Wanted { mesh_key, ..self.wanted(task, has_policy, self.desired.wait)? }).await?;
        }
        Ok(())
    }

    /// Removes the nodes that are in the way, one after the other, and puts a new one on the declared server.
    pub(super) async fn install(&self, task: &Task<'_>) -> Result<(), Failure> {
        let (machine, is_empty) = (&task.desired.machine, task.server.found.is_empty());
        if !is_empty {
            self.make_room(task).await?;
        }
        note(&format!("{}: installing a new node", machine.name));
        let ssh = Ssh::to(machine).await?;
        let installed = async {
            self.inventory.save(machine).await?;
            ssh.script(r#"rm -f "$1""#, &[ADOPTED]).await?;
            programs::ensure(&ssh, &machine.name, self.desired.release.as_ref()).await?;
            // On an empty server, install the programs before removing the old node, so that a node that moves keeps serving if
            // that installation fails.
            if is_empty {
                self.make_room(task).await?;
            }
            let wanted = self.wanted(task, true, self.desired.wait)?;
            ssh.settle(&Wanted { mesh_key: Some(self.key.expose_hex()), ..wanted }).await
        };
        if let Err(failure) = installed.await {
            // Uninstall the failed node now. If the next apply no longer declared this server, it would keep the mesh key and a
            // service that keeps restarting.
            if let Err(why) = removal::uninstall(&ssh).await {
                note(&format!("warning: the failed node is still installed: {why}"));
            }
            return Err(failure);
        }
        ssh.write(KEY_HISTORY, &self.history).await
    }

    async fn make_room(&self, task: &Task<'_>) -> Result<(), Failure> {
        for old in task.outgoing() {
            if old.found.is_running {
                remove(old, old.name() == task.name(), &self.desired.scope().ports).await?;
            } else {
                removal::uninstall(&Ssh::to(&old.machine).await?).await?;
            }
        }
        Ok(())
    }

    /// Makes each node reload its configuration, or restart for it once it holds the lease.
    pub(super) async fn configure(&self, plan: &Plan<'_>, steps: &[Step], has_policy: bool) -> Result<(), Failure> {
        let configure = async |task: &Task<'_>| {
            Ssh::to(&task.desired.machine).await?.settle(&self.wanted(task, has_policy, TURN_WAIT)?).await
        };
        try_join_all(plan.tasks(steps).map(configure)).await.map(drop)
    }

    fn wanted(&self, task: &Task<'_>, has_policy: bool, wait: Duration) -> anyhow::Result<Wanted> {
        Ok(Wanted {
            birth: Some(birth(task.name(), task.desired.node.generation)),
            config: Some(task.config(has_policy)?),
            seeds: self.seeds.clone(),
            wait_ms: whole_ms(wait),
            ..Wanted::default()
        })
    }
}

/// Makes the node on `server` leave once it holds the lease, and uninstalls it. With `successor`, a new node will take
/// its name.
pub(super) async fn remove(server: &Server, successor: bool, ports: &[u16]) -> Result<Removal, Failure> {
    let (name, host) = (server.name(), &server.machine.ssh.host);
    note(&format!("{name}: {} the node on {host}", if successor { "replacing" } else { "removing" }));
    // A stopped node will not answer, so do not wait for it.
    let after = if server.found.is_running { GONE_AFTER } else { Duration::ZERO };
    let outcome = removal::remove(&server.route(), ports, GoArgs { successor, wait: TURN_WAIT, after }).await?;
    match outcome {
        Removal::Uninstalled => note(&format!("{name} is uninstalled from {host}")),
        Removal::Skipped => note(&format!("{name} was not reached, so nothing was uninstalled from {host}")),
        Removal::Foreign => note(&format!("{host} has another node by now, which stays")),
    }
    Ok(outcome)
}

/// Deletes the files that were uploaded to a server, if it can be reached.
pub(super) async fn discard_uploads(machine: &Machine) {
    if let Ok(ssh) = Ssh::to(machine).await {
        staging::discard(&ssh).await;
    }
}

/// Gives a cloud machine the declared SSH keys.
pub(super) async fn authorize(task: &Task<'_>) -> Result<(), Failure> {
    let Some(keys) = &task.desired.ssh_keys else { return Ok(()) };
    let arguments: Vec<&str> = [SSH_KEYS].into_iter().chain(keys.iter().map(|key| key.trim())).collect();
    Ssh::to(&task.desired.machine).await?.script(AUTHORIZE, &arguments).await.map(drop)
}
