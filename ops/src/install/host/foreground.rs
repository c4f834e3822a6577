//! A node that runs as a child of this process, and logs to its terminal.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::Context;
use causeway_secret_file::input;
use rustix::process::Signal;
use tempfile::TempDir;
use tokio::process::{Child, Command};

use super::leash;
use super::process::Identity;
use super::programs::causewayd;
use crate::base::files::{FileLock, scratch_dir};
use crate::base::text;
use crate::publish::headscale::local::is_same_file;

pub(crate) struct Foreground {
    config: PathBuf,
    /// Whether the node logs only warnings, so that the instructions printed by the command stay on the screen.
    is_quiet: bool,
    started: Option<Started>,
}

struct Started {
    child: Child,
    process: Identity,
    /// The lock on the node's `--leash` file. The node exits when it is released, even if this process is killed.
    _leash: (FileLock, TempDir),
}

/// The process `pid`, if another command runs it in the foreground with `config`.
pub(crate) fn find(pid: u32, config: &Path) -> Option<Identity> {
    let process = Identity::of(pid).ok()?;
    let line = input::read_string(format!("/proc/{pid}/cmdline")).ok()?;
    let arguments: Vec<&str> = line.split('\0').collect();
    matches!(arguments[..], [_, "--config", file, "--leash", ..] if is_same_file(Path::new(file), config)).then_some(process)
}

impl Foreground {
    pub(crate) const fn new(config: PathBuf, is_quiet: bool) -> Self {
        Self { config, is_quiet, started: None }
    }

    pub(crate) fn runs(&self) -> bool {
        self.started.as_ref().is_some_and(|started| started.process.is_alive())
    }

    pub(crate) fn signal(&self, signal: Signal) {
        if let Some(started) = &self.started {
            let _was_running = started.process.signal(signal);
        }
    }

    pub(crate) fn child(&mut self) -> Option<&mut Child> {
        self.started.as_mut().map(|started| &mut started.child)
    }

    pub(super) async fn restart(&mut self) -> anyhow::Result<()> {
        self.stop().await?;
        let dir = tempfile::tempdir_in(scratch_dir())?;
        let leash = dir.path().join("leash");
        let held = leash::hold(&leash)?;
        let mut command = Command::new(causewayd()?);
        command.arg("--config").arg(&self.config).arg("--leash").arg(&leash).stdin(Stdio::null()).process_group(0);
        if self.is_quiet && !text::read(&self.config)?.contains("filter") && std::env::var_os("CAUSEWAYD_LOG_FILTER").is_none() {
            command.env("CAUSEWAYD_LOG_FILTER", "warn");
        }
        let child = command.spawn().context("failed to run causewayd")?;
        let process = Identity::of(child.id().context("the node exited before its pid was known")?)?;
        self.started = Some(Started { child, process, _leash: (held, dir) });
        Ok(())
    }

    pub(super) async fn stop(&mut self) -> anyhow::Result<()> {
        self.signal(Signal::TERM);
        if let Some(mut started) = self.started.take() {
            started.child.wait().await?;
        }
        Ok(())
    }
}
