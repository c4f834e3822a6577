//! Stops a fleet and removes its files. The process that ran the fleet does this when it exits. If that process is killed, a
//! separate sweeper process does it instead.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Stdio;

use anyhow::Context;

use crate::base::files::{make_private_dir, remove_dir};
use crate::base::layout::FleetDir;
use crate::install::host::leash;
use crate::install::host::process::Identity;
use crate::install::local::{background, node, prepare};

/// Starts the process that stops the fleet in `dir` once the lock on the file `leash` is released, and then removes the directory
/// `remove`.
///
/// # Errors
/// If it cannot be started.
pub(crate) fn start(leash: &Path, dir: &FleetDir, remove: Option<&Path>) -> anyhow::Result<Identity> {
    let mut command = std::process::Command::new(node::causeway()?);
    command.args(["dev", "sweep", "--leash"]).arg(leash).arg("--fleet").arg(dir.path());
    if let Some(remove) = remove {
        command.arg("--remove").arg(remove);
    }
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0).current_dir("/");
    let child = tokio::process::Command::from(command).spawn().context("failed to start the cleanup process")?;
    Identity::of(child.id().context("the cleanup process exited immediately")?)
}

/// The main function of the sweeper process.
///
/// # Errors
/// If a node cannot be stopped or a file cannot be removed.
pub(crate) async fn run(leash: &Path, dir: &Path, remove_dir: Option<&Path>) -> anyhow::Result<()> {
    let dir = FleetDir::new(dir)?;
    leash::watch(leash)?.cancelled().await;
    end_nodes(&dir).await?;
    remove(&dir, remove_dir)
}

/// Stops all nodes and their supervisors, including those that other processes have started.
///
/// # Errors
/// If a node cannot be stopped.
pub(crate) async fn end_nodes(dir: &FleetDir) -> anyhow::Result<()> {
    let nodes = dir.nodes()?;
    futures::future::try_join_all(nodes.iter().map(background::stop)).await.map(drop)
}

/// Removes all files of the fleet, and the directory `whole` with its contents. Without `whole`, the fleet's directory belongs to
/// the user and stays.
///
/// # Errors
/// If a file cannot be removed. The error names it.
pub(crate) fn remove(dir: &FleetDir, whole: Option<&Path>) -> anyhow::Result<()> {
    if let Some(whole) = whole {
        return remove_dir(whole);
    }
    for node in dir.nodes()? {
        remove_dir(node.path())?;
    }
    prepare::remove_fleet(dir)?;
    make_private_dir(dir.path())
}
