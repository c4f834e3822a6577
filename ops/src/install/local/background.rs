//! `causeway local` and Terraform's local target: runs nodes in the background, each under a supervisor that restarts it.
//!
//! Two locks make every command safe to interrupt and rerun. A supervisor holds its node's `supervisor.lock`, and the node exits
//! when that lock is released, so a node never outlives its supervisor.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use causeway_secret_file::input;
use futures::future::try_join_all;
use serde::Serialize;

use super::spec::NodeSpec;
use super::{membership, node, prepare};
use crate::base::failure::Failure;
use crate::base::files::{make_private_dir, remove_dir, remove_file, write_atomically};
use crate::base::layout::{FleetDir, NodeDir};
use crate::client::connection::{Asked, Settings, Target};
use crate::install::host::process::STOP_GRACE;
use crate::install::host::{self, Host, Runner, StartError, leash};
use crate::install::ready::{FleetNode, NodeReady, VERSION};
use crate::observe::health::{State, Summary};
use crate::operate::formation::Init;
use crate::operate::leave::{self, GoArgs, Left};
use crate::operate::members::{self, Members};
use crate::operate::release::Release;
use crate::operate::roster::Store;

/// The maximum number of attempts to start a node when an earlier, unfinished start has launched a competing supervisor.
const START_ATTEMPTS_MAX: u32 = 3;

/// A node as `local list` and `local status` show it.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct LocalNode {
    /// Whether its process runs.
    pub running: bool,
    /// Whether its supervisor runs.
    pub supervised: bool,
    /// The remaining fields, which are those of the ready file of `causeway dev`.
    #[serde(flatten)]
    pub node: FleetNode,
}

/// The fleet's status: the JSON output of `local status`.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct LocalStatus {
    /// Version of this format.
    pub version: u32,
    /// Whether the fleet has no problems.
    pub healthy: bool,
    /// One sentence for each problem.
    pub problems: Vec<String>,
    /// Empty until the fleet is formed.
    pub fleet_id: String,
    /// Name of the leader; empty while none is known.
    pub leader: String,
    /// URL of the DERP map; its certificate is signed by `ca_file`.
    pub derpmap_url: String,
    /// CA of the nodes' TLS certificates.
    pub ca_file: PathBuf,
    /// The fleet CA, for the `--ca` flag.
    pub fleet_ca_file: PathBuf,
    /// The secret the nodes share.
    pub mesh_key_file: PathBuf,
    /// Operator socket of the first node.
    pub operator_socket: PathBuf,
    /// All nodes.
    pub nodes: Vec<LocalNode>,
}

/// Prepares the directory of a new node: the first one of its name, or one whose `rebirth` number has changed. Does nothing for
/// an existing node.
///
/// # Errors
/// If the previous node cannot be stopped, or the release is invalid.
pub(crate) async fn bear(dir: &NodeDir, rebirth: Option<i64>, release: Option<&Release>) -> anyhow::Result<()> {
    let before = input::read_string(dir.rebirth()).ok().and_then(|text| text.trim().parse().ok());
    if let Some(rebirth) = rebirth.filter(|rebirth| *rebirth != before.unwrap_or(0)) {
        make_private_dir(dir.path())?;
        stop(dir).await?;
        if dir.data().exists()
            && let Some(fleet) = dir.path().parent()
        {
            FleetDir::new(fleet)?.removals().add(dir.name());
        }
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

/// Unpacks a release and stops the node, so that its supervisor restarts it with that release.
///
/// # Errors
/// If the release is invalid, or the node cannot be stopped.
pub(crate) async fn upgrade(dir: &NodeDir, release: &Release) -> anyhow::Result<()> {
    release.unpack(&dir.programs()).await?;
    if let Some(process) = node::running(dir) {
        process.stop(STOP_GRACE).await?;
    }
    Ok(())
}

/// Starts a node under a supervisor and waits until it serves; first stops what an earlier attempt left.
///
/// # Errors
/// If the node is misconfigured, or does not serve within `wait` (with the end of its log).
pub(crate) async fn start(
    fleet: &FleetDir,
    mut spec: NodeSpec,
    leash: Option<&Path>,
    wait: Duration,
) -> anyhow::Result<LocalNode> {
    node::causewayd()?;
    if let Some(leash) = leash.filter(|leash| leash::is_free(leash)) {
        anyhow::bail!("--leash {}: no process holds a lock on this file, so the node would exit immediately", leash.display());
    }
    prepare::fleet(fleet)?;
    let dir = fleet.node(&spec.name)?;
    let mut arguments = Vec::from(["local", "supervise", "--node", &spec.name, "--state-dir"].map(OsString::from));
    arguments.push(fleet.path().into());
    if let Some(leash) = leash {
        arguments.extend(["--leash".into(), std::path::absolute(leash)?.into()]);
    }
    let mut host = Host { runner: Runner::Supervisor(node::detached(&dir), arguments), socket: dir.socket() };
    host.stop().await?;
    let mut attempts = 1;
    while let Err(error) = attempt_start(&mut host, fleet, &dir, &mut spec, wait).await {
        host.stop().await?;
        match error {
            // An earlier attempt, whose caller was killed, has started a supervisor first.
            StartError::Displaced if attempts < START_ATTEMPTS_MAX => attempts += 1,
            StartError::Exited => return Err(node::failed(&dir, "did not start")),
            error => return Err(node::explain(error, &dir, wait)),
        }
    }
    describe(&dir)
}

async fn attempt_start(
    host: &mut Host,
    fleet: &FleetDir,
    dir: &NodeDir,
    spec: &mut NodeSpec,
    wait: Duration,
) -> Result<(), StartError> {
    if dir.spec().exists() {
        keep_ports(spec, &prepare::read_spec(dir)?);
    }
    let mut plan = prepare::plan_node(fleet, dir, spec)?;
    for stale in [dir.ready(), dir.process(), dir.supervisor(), dir.stopped()] {
        plan.remove(stale);
    }
    host.install(&plan, wait, || {}).await?;
    let ready = NodeReady::read(&dir.ready())?.ok_or(StartError::Exited)?;
    Ok(prepare::pin(fleet, dir, &ready)?)
}

/// A restarted node keeps its previous ports, unless the new specification sets them.
pub(crate) fn keep_ports(spec: &mut NodeSpec, before: &NodeSpec) {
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

/// Forms the fleet, or aligns its members with the nodes in its directory.
pub(crate) async fn init(
    fleet: &FleetDir,
    voters: Vec<String>,
    operator_ca_der: Vec<u8>,
    before_policy: bool,
    wait: Duration,
) -> Result<(), Failure> {
    remove_file(&fleet.teardown())?;
    let nodes = fleet.nodes()?;
    let specs: Vec<NodeSpec> = nodes.iter().map(prepare::read_spec).collect::<anyhow::Result<_>>()?;
    for voter in &voters {
        if !specs.iter().any(|spec| spec.name == *voter) {
            return Err(Failure::NotFound(format!("--voters: there is no node {voter:?} in {}", fleet.path().display())));
        }
    }
    let voters = if voters.is_empty() { membership::default_voters(&specs) } else { voters };
    let first = nodes.iter().find(|node| voters.iter().any(|voter| voter == node.name()));
    let first = first.ok_or_else(|| Failure::NotFound(format!("{}: no voter found", fleet.path().display())))?;
    let members = Members::of(fleet, &voters)?;
    let request = Init { voters, nodes: specs.len(), operator_ca_der, wait };
    members::provision(&asked(fleet)?, &members, fleet, request, before_policy).await?;
    membership::export_fleet_ca(fleet, first.socket()).await?;
    Ok(())
}

/// Changes the name and location of a node's region, in its files and, if it is running, in the process.
///
/// # Errors
/// If the node was never started, or rejects the new configuration.
pub(crate) async fn describe_region(fleet: &FleetDir, spec: &NodeSpec) -> anyhow::Result<()> {
    let dir = fleet.node(&spec.name)?;
    prepare::describe_region(&dir, &spec.region)?;
    reload(&dir).await
}

/// Reloads a node's configuration, if it is running.
pub(crate) async fn reload(dir: &NodeDir) -> anyhow::Result<()> {
    if node::running(dir).is_none() {
        return Ok(());
    }
    let outcome = host::reload(&dir.socket()).await?;
    match outcome.problems.first() {
        None => Ok(()),
        Some(problem) => anyhow::bail!("{}: {}: {}", outcome.file, problem.field, problem.message),
    }
}

/// Stops a node and its supervisor, if they are running.
///
/// # Errors
/// If a process cannot be stopped.
pub(crate) async fn stop(dir: &NodeDir) -> anyhow::Result<()> {
    node::detached(dir).stop().await
}

/// Stops a node. With `remove`, also deletes its directory and, if it was the last node, the fleet's own files.
///
/// # Errors
/// If a process cannot be stopped or a file cannot be removed.
pub(crate) async fn leave(fleet: &FleetDir, name: &str, remove: bool) -> anyhow::Result<()> {
    let dir = fleet.node(name)?;
    stop(&dir).await?;
    if !remove {
        return Ok(());
    }
    prepare::remove_node(fleet, &dir)
}

/// Makes a node leave its fleet, and stops it. Returns what has become of the node, as the end of a sentence.
pub(crate) async fn leave_fleet(
    fleet: &FleetDir,
    name: &str,
    how: &GoArgs,
    settings: &Settings,
) -> Result<&'static str, Failure> {
    let (dir, nodes) = (fleet.node(name)?, asked(fleet)?);
    let is_teardown = fleet.teardown().exists() || leave::is_teardown();
    let id = NodeReady::read(&dir.ready())?.and_then(|ready| ready.node_id.parse().ok());
    if !is_teardown && node::running(&dir).is_some() && members::is_formed(&nodes).await {
        if how.successor {
            leave::check_successor_may_join(name, &Settings { target: Ok(Target::Socket(dir.socket())), ..settings.clone() })
                .await?;
        }
        leave::go(name, dir.socket(), how, settings).await?;
    }
    stop(&dir).await?;
    if is_teardown || how.successor {
        return Ok("is stopped");
    }
    Ok(match leave::stopped::remove(name, id, &nodes, how.after).await? {
        Left::NoFleet => "is stopped, and no running node is in a fleet",
        _ => "is removed",
    })
}

/// Stops all nodes and deletes all files of the fleet.
///
/// # Errors
/// If a process cannot be stopped or a file cannot be removed.
pub(crate) async fn clean(fleet: &FleetDir) -> anyhow::Result<Vec<String>> {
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

/// Describes a node from its files.
///
/// # Errors
/// If its specification cannot be read.
pub(crate) fn describe(dir: &NodeDir) -> anyhow::Result<LocalNode> {
    let spec = prepare::read_spec(dir)?;
    let process = node::running(dir);
    let ready = NodeReady::read(&dir.ready())?;
    let served = ready.is_some();
    let ready = ready.unwrap_or_else(|| NodeReady { name: spec.name.clone(), ..NodeReady::default() });
    let mut node = FleetNode::new(ready, dir, &spec.region.code, spec.region.id);
    // The pid is that of the process that runs now, not of the one that wrote the file.
    node.pid = process.as_ref().map_or(0, |process| process.pid);
    Ok(LocalNode { running: process.is_some() && served, supervised: node::detached(dir).supervisor().is_some(), node })
}

/// The fleet's nodes, as input for [`crate::fleet::health`].
///
/// # Errors
/// If the directory cannot be read.
pub(crate) fn asked(fleet: &FleetDir) -> anyhow::Result<Vec<Asked>> {
    Ok(fleet.nodes()?.iter().map(|node| Asked { name: node.name().to_owned(), socket: node.socket() }).collect())
}

/// The fleet's current status.
///
/// # Errors
/// If its files cannot be read.
pub(crate) async fn status(fleet: &FleetDir) -> anyhow::Result<LocalStatus> {
    status_of(fleet, &health(fleet).await?)
}

pub(crate) async fn health(fleet: &FleetDir) -> anyhow::Result<Summary> {
    let nodes = asked(fleet)?;
    if nodes.is_empty() {
        let problems = vec![format!("{}: no node in this directory", fleet.path().display())];
        return Ok(Summary { state: State::Failing, problems, ..Summary::default() });
    }
    Ok(Summary::of_all(&nodes).await)
}

pub(crate) fn status_of(fleet: &FleetDir, health: &Summary) -> anyhow::Result<LocalStatus> {
    let nodes: Vec<LocalNode> = fleet.nodes()?.iter().map(describe).collect::<anyhow::Result<_>>()?;
    let serving = nodes.iter().find(|node| node.running).or(nodes.first());
    Ok(LocalStatus {
        version: VERSION,
        healthy: health.is_healthy(),
        problems: health.problems.clone(),
        fleet_id: health.cluster.fleet_id.clone(),
        leader: health.leader().to_owned(),
        derpmap_url: serving.map(|node| format!("https://{}/derpmap", node.node.listeners.derp)).unwrap_or_default(),
        ca_file: fleet.ca(),
        fleet_ca_file: fleet.fleet_ca(),
        mesh_key_file: fleet.mesh_key(),
        operator_socket: serving.map(|node| node.node.listeners.operator_socket.clone().into()).unwrap_or_default(),
        nodes,
    })
}

/// Keeps a node running. `local start` runs this in the background.
///
/// # Errors
/// See [`host::supervisor::supervise`].
pub(crate) async fn supervise(fleet: &FleetDir, name: &str, leash: Option<&Path>) -> anyhow::Result<()> {
    let dir = fleet.node(name)?;
    let detached = node::detached(&dir);
    let own = dir.programs().join("causewayd");
    let common = node::causewayd()?;
    let start = || node::spawn(if own.exists() { &own } else { &common }, &dir, &prepare::read_spec(&dir)?, &detached.lock);
    detached.supervise(leash, start).await
}
