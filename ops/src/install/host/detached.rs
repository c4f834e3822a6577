//! A node that runs in the background without systemd. Its state is in files, so any process can act on it.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;

use super::eviction;
use super::process::{Identity, STOP_GRACE, detached};
use super::supervisor::{self, Post, SUPERVISOR_GRACE};
use crate::base::files::remove_file;
use crate::install::ready::NodeReady;

pub(crate) struct Detached {
    pub(crate) name: String,
    pub(crate) config: PathBuf,
    pub(crate) data_dir: PathBuf,
    pub(crate) log: PathBuf,
    pub(crate) ready_file: PathBuf,
    /// Holds the node's [`Identity`].
    pub(crate) process_file: PathBuf,
    /// Holds the supervisor's identity.
    pub(crate) supervisor_file: PathBuf,
    /// The file that the supervisor locks while it runs. The node watches it (`--leash`), and exits when the lock is released.
    pub(crate) lock: PathBuf,
}

impl Detached {
    /// Removes the last ready file, and returns the command that starts the node.
    pub(crate) fn prepare_start(&self, causewayd: &Path, leash: &Path) -> anyhow::Result<Command> {
        remove_file(&self.ready_file)?;
        let mut command = detached(causewayd, &self.log)?;
        command.arg("--config").arg(&self.config).arg("--ready-file").arg(&self.ready_file).arg("--leash").arg(leash);
        Ok(command)
    }

    /// The ready file, if the node runs and has written it.
    pub(crate) fn ready(&self) -> anyhow::Result<Option<NodeReady>> {
        match Identity::read(&self.process_file) {
            Some(process) if process.is_alive() => self.ready_of(&process),
            _ => Ok(None),
        }
    }

    /// The ready file, if `process` has written it.
    pub(crate) fn ready_of(&self, process: &Identity) -> anyhow::Result<Option<NodeReady>> {
        Ok(NodeReady::read(&self.ready_file)?.filter(|ready| ready.pid == process.pid))
    }

    /// The supervisor, if it runs.
    pub(crate) fn supervisor(&self) -> Option<Identity> {
        Identity::read(&self.supervisor_file).filter(Identity::is_alive)
    }

    /// Runs a command that calls [`Self::supervise`].
    pub(super) fn spawn_supervisor(&self, causeway: &Path, arguments: &[OsString]) -> anyhow::Result<Identity> {
        let child = detached(causeway, &self.log)?.args(arguments).current_dir("/").spawn();
        Identity::of(child.context("failed to start the supervisor")?.id())
    }

    /// Calls `start` whenever the node has exited, unless it was evicted.
    pub(crate) async fn supervise(
        &self,
        leash: Option<&Path>,
        start: impl Fn() -> anyhow::Result<Identity>,
    ) -> anyhow::Result<()> {
        let post = Post { node: &self.name, lock: &self.lock, identity: &self.supervisor_file, leash };
        let start = || {
            eviction::check_may_start(&self.data_dir)?;
            start()
        };
        supervisor::supervise(post, start, |process| matches!(self.ready_of(process), Ok(Some(_)))).await
    }

    /// Stops the supervisor and the node, if they run.
    pub(crate) async fn stop(&self) -> anyhow::Result<()> {
        if let Some(supervisor) = self.supervisor() {
            supervisor
                .stop(SUPERVISOR_GRACE)
                .await
                .with_context(|| format!("failed to stop the supervisor of node {}", self.name))?;
        }
        // The node outlives a killed supervisor until it notices that the lock is released.
        if let Some(process) = Identity::read(&self.process_file) {
            process.stop(STOP_GRACE).await.with_context(|| format!("failed to stop node {}", self.name))?;
        }
        Ok(())
    }
}
