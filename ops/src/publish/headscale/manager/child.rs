//! A Headscale that runs as a child of this process.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::{self, Command, ExitStatus};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Context;
use futures::StreamExt;
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::timeout;

use crate::base::signals;

/// How long to wait for Headscale to exit before killing it. Headscale gives its requests 3 s to finish.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Child {
    program: OsString,
    arguments: Vec<OsString>,
    /// Environment variables in addition to those of this process.
    variables: Vec<(String, String)>,
    process: Mutex<Option<process::Child>>,
    /// Held until a new process serves. Before that, SIGHUP would terminate it instead of reloading its policy.
    pub(crate) starting: tokio::sync::Mutex<()>,
}

impl Child {
    pub(crate) fn new(program: OsString, arguments: Vec<OsString>, variables: Vec<(String, String)>) -> Self {
        Self { program, arguments, variables, process: Mutex::default(), starting: tokio::sync::Mutex::default() }
    }

    pub(crate) fn start(&self) -> anyhow::Result<()> {
        // Use a separate process group, so that Headscale does not also receive Ctrl-C directly from the terminal.
        let started = Command::new(&self.program).args(&self.arguments).envs(self.variables.clone()).process_group(0).spawn();
        *self.process() = Some(started.with_context(|| format!("failed to run {}", self.program.display()))?);
        Ok(())
    }

    pub(super) async fn restart(&self) -> anyhow::Result<()> {
        self.signal(Signal::TERM);
        drop(timeout(STOP_TIMEOUT, self.wait()).await);
        self.signal(Signal::KILL);
        self.wait().await?;
        self.start()
    }

    /// Sends a signal, unless the process has exited.
    pub(crate) fn signal(&self, signal: Signal) {
        if let Some(process) = &mut *self.process()
            && matches!(process.try_wait(), Ok(None))
        {
            kill_process(Pid::from_child(process), signal).ok();
        }
    }

    pub(super) fn exit_status(&self) -> Option<ExitStatus> {
        self.process().as_mut()?.try_wait().ok()?
    }

    pub(crate) async fn wait(&self) -> anyhow::Result<ExitStatus> {
        let mut exits = signals::receive(&[Signal::CHILD])?;
        loop {
            if let Some(status) = self.exit_status() {
                return Ok(status);
            }
            exits.next().await;
        }
    }

    fn process(&self) -> MutexGuard<'_, Option<process::Child>> {
        self.process.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
