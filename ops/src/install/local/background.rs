//! Nodes in the background, each under a supervisor that restarts it: `causeway local`, Terraform's local target.
//!
//! Two locks make every command safe to kill and repeat: a supervisor holds its node's `supervisor.lock`, and that lock is the node's
//! leash, so a node never outlives its supervisor.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use causeway_proto::key::MeshKey;
use causeway_rpc::wire::v1;
use causeway_secret_file::{atomic_file, input};
use futures::future::try_join_all;
use serde::Serialize;
use tokio::time::Instant;

use super::spec::NodeSpec;
use super::{membership, node, prepare};
use crate::base::failure::Failure;
use crate::base::files::{make_private_dir, remove_dir, remove_file, write_atomically};
use crate::client::connection::{DEFAULT_TIMEOUT, Target, open};
use crate::install::host::process::{Identity, STOP_GRACE, detached};
use crate::install::host::supervisor::{self, Post, SUPERVISOR_GRACE};
use crate::install::host::{eviction, leash};
use crate::install::layout::{FleetDir, NodeDir};
use crate::install::ready::{FleetNode, NodeReady, VERSION};
use crate::operate::formation::{self, Asked};
use crate::operate::mesh_key;
use crate::operate::release::Release;

/// How often a start makes way for an earlier one that is still at it.
const START_ATTEMPTS_MAX: u32 = 3;

/// A node as `local list` and `local status` show it.
#[derive(Debug, Clone, Serialize)]
pub struct LocalNode {
    /// Whether its process runs.
    pub running: bool,
    /// Whether its supervisor runs.
    pub supervised: bool,
    /// The rest, as in the ready file of `causeway dev`.
    #[serde(flatten)]
    pub node: FleetNode,
}

/// How the fleet is: the JSON of `local status`.
#[derive(Debug, Clone, Serialize)]
pub struct LocalStatus {
    /// Version of this format.
    pub version: u32,
    /// Whether nothing is wrong.
    pub healthy: bool,
    /// What is wrong, a sentence each.
    pub problems: Vec<String>,
    /// Empty until the fleet is formed.
    pub fleet_id: String,
    /// Name of the leader; empty while none is known.
    pub leader: String,
    /// URL of the DERP map; its certificate is signed by `ca_file`.
    pub derpmap_url: String,
    /// CA of the nodes' TLS certificates.
    pub ca_file: PathBuf,
    /// The fleet CA, which `--ca` of operators takes.
    pub fleet_ca_file: PathBuf,
    /// The secret the nodes share.
    pub mesh_key_file: PathBuf,
    /// Operator socket of the first node.
    pub operator_socket: PathBuf,
    /// All nodes.
    pub nodes: Vec<LocalNode>,
}

/// Makes ready for the start of a new node, if it is one: the first of its name, or one whose `rebirth` is another than before.
///
/// # Errors
/// If the node before cannot be ended, or the release is none.
pub async fn bear(dir: &NodeDir, rebirth: Option<i64>, release: Option<&Release>) -> anyhow::Result<()> {
    let before = input::read_string(dir.rebirth()).ok().and_then(|text| text.trim().parse().ok());
    if let Some(rebirth) = rebirth.filter(|rebirth| *rebirth != before.unwrap_or(0)) {
        make_private_dir(dir.path())?;
        stop(dir).await?;
        remove_dir(&dir.data())?;
        remove_dir(&dir.programs())?;
        remove_file(&dir.cert())?;
        write_atomically(&dir.rebirth(), &format!("{rebirth}\n"), 0o600)?;
    }
    match release {
        Some(release) if !dir.data().exists() => {
            make_private_dir(dir.path())?;
            release.unpack(&dir.programs()).await
        }
        _ => Ok(()),
    }
}

/// Ends a node, which its supervisor then starts with another release.
///
/// # Errors
/// If the release is none, or the node cannot be ended.
pub async fn upgrade(dir: &NodeDir, release: &Release) -> anyhow::Result<()> {
    release.unpack(&dir.programs()).await?;
    if let Some(process) = node::running(dir) {
        process.stop(STOP_GRACE).await?;
    }
    Ok(())
}

/// Gives all nodes another mesh key, first beside the present one and then in its place. Returns whether they had another.
///
/// # Errors
/// What is in the way when `wait` is over.
pub async fn change_mesh_key(fleet: &FleetDir, key: &MeshKey, wait: Duration) -> anyhow::Result<bool> {
    let (nodes, deadline) = (fleet.nodes()?, Instant::now() + wait);
    let changes = mesh_key::read(&fleet.mesh_key())? != *key;
    if changes {
        write_atomically(&fleet.next_mesh_key(), &format!("{}\n", key.expose_hex()), 0o600)?;
        try_join_all(nodes.iter().map(reload)).await?;
        mesh_key::wait_next_in_use(asked(fleet)?.iter().collect(), deadline).await?;
        atomic_file::rename(&fleet.next_mesh_key(), &fleet.mesh_key()).with_context(|| fleet.mesh_key().display().to_string())?;
    }
    // In any case: an earlier attempt may have been killed here.
    try_join_all(nodes.iter().map(reload)).await?;
    if let Some(node) = nodes.first() {
        membership::export_fleet_ca(fleet, node.socket()).await?;
    }
    Ok(changes)
}

/// Starts a node under a supervisor and waits until it serves; first stops what an earlier attempt left.
///
/// # Errors
/// If the node is misconfigured, or does not serve within `wait` (with the end of its log).
pub async fn start(fleet: &FleetDir, mut spec: NodeSpec, leash: Option<&Path>, wait: Duration) -> anyhow::Result<LocalNode> {
    node::causewayd()?;
    if let Some(leash) = leash.filter(|leash| leash::is_free(leash)) {
        anyhow::bail!("--leash {}: no process holds a lock on this file, so the node would exit immediately", leash.display());
    }
    prepare::fleet(fleet)?;
    let dir = fleet.node(&spec.name)?;
    stop(&dir).await?;
    for _ in 0..START_ATTEMPTS_MAX {
        match attempt_start(fleet, &dir, &mut spec, leash, wait).await {
            Ok(true) => return describe(&dir),
            Ok(false) => stop(&dir).await?,
            Err(error) => {
                stop(&dir).await?;
                return Err(error);
            }
        }
    }
    anyhow::bail!("node {}: other processes keep starting it at the same time", spec.name)
}

/// Returns false if an earlier attempt, whose caller was killed, was still at it and came first.
async fn attempt_start(
    fleet: &FleetDir,
    dir: &NodeDir,
    spec: &mut NodeSpec,
    leash: Option<&Path>,
    wait: Duration,
) -> anyhow::Result<bool> {
    if dir.spec().exists() {
        keep_ports(spec, &prepare::read_spec(dir)?);
    }
    prepare::node(fleet, spec)?;
    for stale in [dir.ready(), dir.process(), dir.supervisor(), dir.stopped()] {
        remove_file(&stale)?;
    }
    let mut command = detached(&node::causeway()?, &dir.log())?;
    command.args(["local", "supervise", "--node", &spec.name, "--state-dir"]).arg(fleet.path()).current_dir("/");
    if let Some(leash) = leash {
        command.arg("--leash").arg(std::path::absolute(leash)?);
    }
    let child = command.spawn().context("failed to start the supervisor")?;
    let own = Identity::of(child.id())?;
    let served = await_served(dir, &own, wait).await;
    if supervisor_of(dir).is_some_and(|other| other != own) {
        return Ok(false);
    }
    prepare::pin(fleet, dir, &served?)?;
    Ok(true)
}

/// The supervisor of the node, if it runs.
fn supervisor_of(dir: &NodeDir) -> Option<Identity> {
    Identity::read(&dir.supervisor()).filter(Identity::is_alive)
}

async fn await_served(dir: &NodeDir, supervisor: &Identity, wait: Duration) -> anyhow::Result<NodeReady> {
    let serving = async {
        loop {
            if let Some(process) = node::running(dir)
                && let Some(ready) = NodeReady::read(&dir.ready())?
                && ready.pid == process.pid
            {
                return anyhow::Ok(ready);
            }
            tokio::time::sleep(node::POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        ready = tokio::time::timeout(wait, serving) => {
            ready.map_err(|_| node::failed(dir, &format!("is not ready after {} s", wait.as_secs())))?
        }
        () = supervisor.ended() => Err(node::failed(dir, "did not start")),
    }
}

/// A node started again keeps the ports it had, where the new specification leaves them open.
fn keep_ports(spec: &mut NodeSpec, before: &NodeSpec) {
    spec.doors.clone_from(&before.doors);
    if spec.bind != before.bind {
        return;
    }
    let mut kept = before.ports;
    for ((_, new), (_, old)) in spec.ports.by_listener().zip(kept.by_listener()) {
        if *new == 0 {
            *new = *old;
        }
    }
}

/// Changes how a node's region is called and where it lies: in its files and, if it runs, in the process.
///
/// # Errors
/// If the node was never started, or does not take its configuration up.
pub async fn describe_region(fleet: &FleetDir, spec: &NodeSpec) -> anyhow::Result<()> {
    let dir = fleet.node(&spec.name)?;
    prepare::describe_region(&dir, &spec.region)?;
    reload(&dir).await
}

/// Lets a node read its files again, if it runs.
async fn reload(dir: &NodeDir) -> anyhow::Result<()> {
    if node::running(dir).is_none() {
        return Ok(());
    }
    let mut operator = open(&Target::Socket(dir.socket()), DEFAULT_TIMEOUT).await?;
    let asked = v1::ReloadConfigurationRequest { node: String::new() };
    let outcome = operator.reload_configuration(asked).await.map_err(Failure::from)?.into_inner();
    match outcome.problems.first() {
        None => Ok(()),
        Some(problem) => anyhow::bail!("{}: {}: {}", outcome.file, problem.field, problem.message),
    }
}

/// Ends a node and its supervisor; ones that do not run are fine.
///
/// # Errors
/// If a process cannot be ended.
pub async fn stop(dir: &NodeDir) -> anyhow::Result<()> {
    if let Some(supervisor) = Identity::read(&dir.supervisor()) {
        supervisor
            .stop(SUPERVISOR_GRACE)
            .await
            .with_context(|| format!("failed to stop the supervisor of node {}", dir.name()))?;
    }
    // Normally gone by now: a supervisor that was killed leaves its node to the leash.
    if let Some(process) = Identity::read(&dir.process()) {
        process.stop(STOP_GRACE).await.with_context(|| format!("failed to stop node {}", dir.name()))?;
    }
    Ok(())
}

/// Ends a node, and with `remove` also removes its directory, and the fleet's own files with the last node.
///
/// # Errors
/// If a process cannot be ended or a file not removed.
pub async fn leave(fleet: &FleetDir, name: &str, remove: bool) -> anyhow::Result<()> {
    let dir = fleet.node(name)?;
    stop(&dir).await?;
    if !remove {
        return Ok(());
    }
    prepare::remove_node(fleet, &dir)
}

/// Ends all nodes and removes everything the fleet made.
///
/// # Errors
/// If a process cannot be ended or a file not removed.
pub async fn clean(fleet: &FleetDir) -> anyhow::Result<Vec<String>> {
    let nodes = fleet.nodes()?;
    try_join_all(nodes.iter().map(stop)).await?;
    for node in &nodes {
        remove_dir(node.path())?;
    }
    if fleet.path().exists() {
        prepare::remove_fleet(fleet)?;
    }
    Ok(nodes.iter().map(|node| node.name().to_owned()).collect())
}

/// A node as its files tell.
///
/// # Errors
/// If its specification cannot be read.
pub fn describe(dir: &NodeDir) -> anyhow::Result<LocalNode> {
    let spec = prepare::read_spec(dir)?;
    let process = node::running(dir);
    let ready = NodeReady::read(&dir.ready())?;
    let served = ready.is_some();
    let ready = ready.unwrap_or_else(|| NodeReady { name: spec.name.clone(), ..NodeReady::default() });
    let mut node = FleetNode::new(ready, dir, &spec.region.code, spec.region.id);
    // The pid is that of the process that runs now, not of the one that wrote the file.
    node.pid = process.as_ref().map_or(0, |process| process.pid);
    Ok(LocalNode { running: process.is_some() && served, supervised: supervisor_of(dir).is_some(), node })
}

/// The nodes there are, as [`health`](super::health) takes them.
///
/// # Errors
/// If the directory cannot be read.
pub fn asked(fleet: &FleetDir) -> anyhow::Result<Vec<Asked>> {
    Ok(fleet.nodes()?.iter().map(|node| Asked { name: node.name().to_owned(), socket: node.socket() }).collect())
}

/// How the fleet is now.
///
/// # Errors
/// If its files cannot be read.
pub async fn status(fleet: &FleetDir) -> anyhow::Result<LocalStatus> {
    let nodes: Vec<LocalNode> = fleet.nodes()?.iter().map(describe).collect::<anyhow::Result<_>>()?;
    let mut report = formation::ask(&asked(fleet)?).await;
    if nodes.is_empty() {
        report.problems.push(format!("{}: no node in this directory", fleet.path().display()));
    }
    let cluster = report.cluster.unwrap_or_default();
    let leader = cluster.nodes.iter().filter_map(|summary| summary.node.as_ref()).find(|record| record.node_id == cluster.leader);
    let serving = nodes.iter().find(|node| node.running).or(nodes.first());
    Ok(LocalStatus {
        version: VERSION,
        healthy: report.problems.is_empty(),
        problems: report.problems,
        fleet_id: cluster.fleet_id.clone(),
        leader: leader.map(|record| record.name.clone()).unwrap_or_default(),
        derpmap_url: serving.map(|node| format!("https://{}/derpmap", node.node.listeners.derp)).unwrap_or_default(),
        ca_file: fleet.ca(),
        fleet_ca_file: fleet.fleet_ca(),
        mesh_key_file: fleet.mesh_key(),
        operator_socket: serving.map(|node| node.node.listeners.operator_socket.clone().into()).unwrap_or_default(),
        nodes,
    })
}

/// Keeps a node running; what `local start` leaves behind.
///
/// # Errors
/// See [`supervisor::supervise`].
pub async fn supervise(fleet: &FleetDir, name: &str, leash: Option<&Path>) -> anyhow::Result<()> {
    let dir = fleet.node(name)?;
    let lock = dir.path().join("supervisor.lock");
    let (own, common) = (dir.programs().join("causewayd"), node::causewayd()?);
    let start = || {
        eviction::check_may_start(&dir.data())?;
        node::spawn(if own.exists() { &own } else { &common }, &dir, &prepare::read_spec(&dir)?, &lock)
    };
    let has_served =
        |process: &Identity| NodeReady::read(&dir.ready()).is_ok_and(|ready| ready.is_some_and(|ready| ready.pid == process.pid));
    let post = Post { node: name, lock: &lock, identity: &dir.supervisor(), leash };
    supervisor::supervise(post, start, has_served).await
}
