//! Carries out a step on one server.

use std::collections::BTreeSet;
use std::slice;
use std::time::Duration;

use causeway_proto::key::MeshKey;
use causeway_proto::time::whole_ms;
use futures::future::try_join_all;

use super::desired::Desired;
use super::key_history::{self, Keys};
use super::plan::{Plan, Step, fleet_of};
use super::survey::Server;
use super::{adoption, previous};
use crate::base::failure::Failure;
use crate::base::output::note;
use crate::install::machine::remote::{birth, ensure_release};
use crate::install::machine::spec::Wanted;
use crate::install::machine::ssh::Ssh;
use crate::install::paths::{ADOPTED, BIRTH, KEY_HISTORY, SSH_KEYS};

const AUTHORIZE: &str = include_str!("authorize.sh");
/// How long a node may wait for its turn to restart or to leave.
pub(super) const TURN_WAIT: Duration = Duration::from_mins(30);

/// What every server is given.
pub(super) struct Installer<'a> {
    desired: &'a Desired,
    key: MeshKey,
    history: String,
    seeds: Vec<String>,
}

impl<'a> Installer<'a> {
    pub(super) fn new(desired: &'a Desired, plan: &Plan<'_>, keys: &Keys) -> Self {
        let key = keys.current.clone().unwrap_or_else(MeshKey::generate);
        let history = if keys.history.is_empty() { key_history::digest(&key) } else { keys.history.join("\n") };
        // An adopted node may have another mesh port, and one that has yet to move another address.
        let members = plan.steps.iter().filter_map(|(server, _)| fleet_of(server)).take(1).flat_map(|fleet| &fleet.nodes);
        let heard = members.filter(|summary| summary.heard).filter_map(|summary| Some(summary.node.as_ref()?.mesh_addr.clone()));
        let seeds: BTreeSet<String> = desired.seeds.iter().cloned().chain(heard).filter(|seed| !seed.is_empty()).collect();
        Self { desired, key, history, seeds: seeds.into_iter().collect() }
    }

    /// Does the part of `step` that needs no turn in the fleet. Afterwards a node runs on the server.
    pub(super) async fn prepare(&self, server: &Server<'_>, step: Step, has_policy: bool) -> Result<(), Failure> {
        if step == Step::Install {
            return self.install(server).await;
        }
        let ssh = Ssh::to(&server.route).await?;
        if step == Step::Adopt {
            note(&format!("{}: adopting the node", server.name()));
            ssh.write(ADOPTED, &server.found.config).await?;
            ssh.write(BIRTH, &birth(server.name(), server.desired.node.generation)).await?;
        }
        if server.found.key_history.join("\n") != self.history {
            ssh.write(KEY_HISTORY, &self.history).await?;
        }
        if step == Step::Start {
            note(&format!("{}: starting the node", server.name()));
            ensure_release(&ssh, server.name(), self.desired.release.as_ref()).await?;
            let mesh_key = server.found.key.is_none().then(|| self.key.expose_hex());
            ssh.settle(&Wanted { mesh_key, ..self.wanted(server, step, has_policy, self.desired.wait)? }).await?;
        }
        Ok(())
    }

    /// Puts a new node on the declared server. An earlier one must not be serving.
    pub(super) async fn install(&self, server: &Server<'_>) -> Result<(), Failure> {
        let machine = &server.desired.machine;
        if server.is_moving() {
            Ssh::to(&server.route).await?.causeway(&["machine", "here", "remove"]).await?;
        }
        // Terraform does not hand on the routes of an apply that fails.
        previous::save(slice::from_ref(machine))?;
        note(&format!("{}: installing a new node", machine.name));
        let ssh = Ssh::to(machine).await?;
        ssh.script(r#"rm -f "$1""#, &[ADOPTED]).await?;
        ensure_release(&ssh, &machine.name, self.desired.release.as_ref()).await?;
        let wanted = self.wanted(server, Step::Install, true, self.desired.wait)?;
        if let Err(failure) = ssh.settle(&Wanted { mesh_key: Some(self.key.expose_hex()), ..wanted }).await {
            // The next apply may name another server, and this one would keep the mesh key and a service that retries.
            if let Err(why) = ssh.causeway(&["machine", "here", "remove"]).await {
                note(&format!("warning: the failed node is still installed: {why}"));
            }
            return Err(failure);
        }
        ssh.write(KEY_HISTORY, &self.history).await
    }

    /// Each node reloads its configuration, or restarts for it when its turn has come.
    pub(super) async fn configure(&self, plan: &Plan<'_>, steps: &[Step], has_policy: bool) -> Result<(), Failure> {
        let configure = async |(server, step): &(&Server<'_>, Step)| {
            Ssh::to(&server.route).await?.settle(&self.wanted(server, *step, has_policy, TURN_WAIT)?).await
        };
        try_join_all(plan.steps.iter().filter(|(_, step)| steps.contains(step)).map(configure)).await.map(drop)
    }

    fn wanted(&self, server: &Server<'_>, step: Step, has_policy: bool, wait: Duration) -> anyhow::Result<Wanted> {
        Ok(Wanted {
            birth: Some(birth(server.name(), server.desired.node.generation)),
            config: Some(config_of(server, step, has_policy)?),
            seeds: self.seeds.clone(),
            wait_ms: whole_ms(wait),
            ..Wanted::default()
        })
    }
}

/// The configuration file of a node. Without `has_policy`, a node that exists keeps its own rules of admission.
pub(super) fn config_of(server: &Server<'_>, step: Step, has_policy: bool) -> anyhow::Result<String> {
    let (mut node, found) = (server.desired.node.clone(), &server.found);
    if matches!(step, Step::Install | Step::Replace) {
        return node.config_toml();
    }
    // A file that is missing or broken has no rules to keep.
    if !has_policy && found.config.parse::<toml::Table>().is_ok_and(|config| !config.is_empty()) {
        node.keep_own_rules(&found.config)?;
    }
    let base = if step == Step::Adopt { &found.config } else { &found.adopted };
    if base.is_empty() { node.config_toml() } else { adoption::config(base, &node) }
}

/// Gives a cloud machine the declared SSH keys.
pub(super) async fn authorize(server: &Server<'_>) -> Result<(), Failure> {
    let Some(keys) = &server.desired.ssh_keys else { return Ok(()) };
    let arguments: Vec<&str> = [SSH_KEYS].into_iter().chain(keys.iter().map(|key| key.trim())).collect();
    Ssh::to(&server.route).await?.script(AUTHORIZE, &arguments).await.map(drop)
}
