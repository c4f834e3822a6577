//! Starts the process of one local node, waits until it serves, and stops it.

use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use super::spec::NodeSpec;
use crate::base::files::{remove_file, write_atomically};
use crate::base::layout::{FleetDir, NodeDir};
use crate::install::host::detached::Detached;
use crate::install::host::process::{Identity, STOP_GRACE, Stopped, launch};
pub(crate) use crate::install::host::programs::{causeway, causewayd, named_causewayd};
use crate::install::host::{StartError, wait_ready};
use crate::install::ready::NodeReady;

/// Lines of a node's log shown when it fails.
const LOG_TAIL_LINES: usize = 12;

pub(crate) fn detached(node: &NodeDir) -> Detached {
    Detached {
        name: node.name().to_owned(),
        config: node.config(),
        data_dir: node.data(),
        log: node.log(),
        ready_file: node.ready(),
        process_file: node.process(),
        supervisor_file: node.supervisor(),
        lock: node.path().join("supervisor.lock"),
    }
}

/// Starts a node in the background, and records its process identity.
///
/// # Errors
/// If the program cannot be started, or a file not written.
pub(crate) fn spawn(program: &Path, node: &NodeDir, spec: &NodeSpec, leash: &Path) -> anyhow::Result<Identity> {
    let mut command = detached(node).prepare_start(program, leash)?;
    remove_file(&node.stopped())?;
    command.envs(prober_defaults(node).filter(|(name, _)| std::env::var_os(name).is_none()));
    for set in spec.overrides() {
        command.arg("--set").arg(set);
    }
    launch(command, &node.process())
}

/// Settings that make a node's prober trust the fleet's CA and report results quickly.
///
/// They are passed as environment variables, which releases without a prober ignore. Those releases would reject the same
/// settings in their configuration file.
fn prober_defaults(node: &NodeDir) -> impl Iterator<Item = (&'static str, OsString)> {
    let ca = node.path().parent().and_then(|fleet| FleetDir::new(fleet).ok()).map(|fleet| fleet.ca());
    ca.map(|ca| ("CAUSEWAYD_PROBER_CA_FILE", ca.into())).into_iter().chain([("CAUSEWAYD_PROBER_INTERVAL_SECONDS", "5".into())])
}

/// Waits until the process serves.
///
/// # Errors
/// If the process exits first, or takes longer than `wait`. The error includes the end of the log if it has exited.
///
/// # Cancel safety
/// Safe: nothing is consumed.
pub(crate) async fn await_ready(node: &NodeDir, process: &Identity, wait: Duration) -> anyhow::Result<NodeReady> {
    let probe = || async { if process.is_alive() { Ok(detached(node).ready_of(process)?) } else { Err(StartError::Exited) } };
    wait_ready(wait, probe).await.map_err(|error| explain(error, node, wait))
}

pub(super) fn explain(error: StartError, node: &NodeDir, wait: Duration) -> anyhow::Error {
    match error {
        StartError::Exited => failed(node, "exited during startup"),
        StartError::TimedOut => failed(node, &format!("is not ready after {} s", wait.as_secs())),
        StartError::Displaced => anyhow::anyhow!("node {}: other processes keep starting it at the same time", node.name()),
        StartError::Service(error) | StartError::Other(error) => error,
    }
}

/// An error that names the node, what happened, its log and the end of it.
#[must_use]
pub(crate) fn failed(node: &NodeDir, what: &str) -> anyhow::Error {
    anyhow::anyhow!("node {} {what}; last lines of {}:\n{}", node.name(), node.log().display(), node.log_tail(LOG_TAIL_LINES))
}

/// The node's process, if it is running.
#[must_use]
pub(crate) fn running(node: &NodeDir) -> Option<Identity> {
    Identity::read(&node.process()).filter(Identity::is_alive)
}

/// Stops a node gracefully, if it is running.
///
/// # Errors
/// If the node cannot be stopped, or its marker file cannot be written.
pub(crate) async fn stop(node: &NodeDir) -> anyhow::Result<Stopped> {
    mark_stopped(node)?;
    match Identity::read(&node.process()) {
        Some(process) => process.stop(STOP_GRACE).await,
        None => Ok(Stopped::WasGone),
    }
}

/// Kills a node. Returns whether it was running.
///
/// # Errors
/// If the node cannot be killed, or its marker file cannot be written.
pub(crate) async fn kill(node: &NodeDir) -> anyhow::Result<bool> {
    mark_stopped(node)?;
    match Identity::read(&node.process()) {
        Some(process) => process.kill().await,
        None => Ok(false),
    }
}

/// Marks the node as stopped on purpose, so that its exit is not reported as a crash.
fn mark_stopped(node: &NodeDir) -> anyhow::Result<()> {
    write_atomically(&node.stopped(), "", 0o600)
}
