//! Single `causewayd` processes with their own configurations, which are always stopped, however the test ends.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use causeway_client::{ClientBuilder, Connection, Endpoint};
use causeway_ops::internals::ready::NodeReady;
use causeway_proto::key::NodePrivate;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::cluster::wait_for;
use crate::logs::wait_logged;
use crate::programs::Programs;

/// A node on a busy machine may take this long to serve, and to exit.
const DEADLINE: Duration = Duration::from_secs(30);

/// A running node. It is killed on drop.
#[derive(Debug)]
pub struct LoneNode {
    process: Process,
    /// Where it listens.
    pub ready: NodeReady,
    log: PathBuf,
    programs: Programs,
}

impl LoneNode {
    /// Starts a node from `config` with the fields `sets`, and waits until it serves. Its files are in `dir`.
    ///
    /// # Errors
    /// It exits early or does not serve in time; the error shows its log.
    pub async fn start(config: &Path, sets: &[String], dir: &Path) -> anyhow::Result<Self> {
        let programs = Programs::get()?;
        let (ready_file, log) = (dir.join("ready.json"), dir.join("log"));
        let mut command = Command::new(programs.causewayd());
        command.arg("--config").arg(config).arg("--ready-file").arg(&ready_file);
        command.args(sets.iter().flat_map(|set| ["--set", set.as_str()]));
        let output = std::fs::OpenOptions::new().create(true).append(true).open(&log)?;
        let mut process = Process(command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output).spawn()?);
        let pid = process.0.id();
        let ready = wait_for("the node to serve", DEADLINE, async || {
            if let Some(status) = process.0.try_wait()? {
                bail!("ended early, {status}");
            }
            // An earlier process that was killed may have left its own.
            Ok(NodeReady::read(&ready_file)?.filter(|ready| ready.pid == pid))
        })
        .await
        .with_context(|| std::fs::read_to_string(&log).unwrap_or_default())?;
        Ok(Self { process, ready, log, programs })
    }

    /// Starts a node from the configuration that `causeway import derper` derives from a derper's flags, with the fields `sets`.
    /// Its files are in `dir`.
    ///
    /// # Errors
    /// The import refuses, or as [`Self::start`].
    pub async fn imported(flags: &[String], sets: &[String], dir: &Path) -> anyhow::Result<Self> {
        let out = dir.join("out");
        let mut command = tokio::process::Command::new(Programs::get()?.causeway());
        command.args(["import", "derper", "--data-dir"]).arg(dir.join("data")).arg("--out").arg(&out).arg("--").args(flags);
        let output = command.env("HOME", dir).env("TS_ALLOW_DEBUG_IP", "").output().await?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Self::start(&out.join("causewayd.toml"), sets, dir).await
    }

    /// Stops the node gracefully.
    ///
    /// # Errors
    /// It does not exit, or exits with an error.
    pub async fn stop(mut self) -> anyhow::Result<()> {
        let pid = i32::try_from(self.process.0.id())?;
        rustix::process::kill_process(rustix::process::Pid::from_raw(pid).context("pid")?, rustix::process::Signal::TERM)?;
        let status = wait_for("the node to end", DEADLINE, async || Ok(self.process.0.try_wait()?)).await?;
        ensure!(status.success(), "{status}: {}", self.log());
        Ok(())
    }

    /// The node's log.
    #[must_use]
    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Waits until at least `count` lines of the log contain all of `words`, and returns them.
    ///
    /// # Errors
    /// As [`wait_logged`].
    pub async fn logged(&self, words: &[&str], count: usize) -> anyhow::Result<Vec<String>> {
        wait_logged(&self.log, words, count).await
    }

    /// Runs `causeway` against its operator socket.
    ///
    /// # Errors
    /// It cannot be run at all.
    pub async fn causeway(&self, arguments: &[&str]) -> anyhow::Result<Output> {
        let mut command = tokio::process::Command::new(self.programs.causeway());
        command.arg("--socket").arg(&self.ready.listeners.operator_socket).args(arguments).stdin(Stdio::null());
        Ok(command.output().await?)
    }

    /// Runs `causeway`, which must succeed, and returns its output.
    ///
    /// # Errors
    /// It failed.
    pub async fn said(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let output = self.causeway(arguments).await?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "causeway {arguments:?}: {}: {errors}", output.status);
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Connects `key` over TLS without verifying the certificate.
    ///
    /// # Errors
    /// The login fails.
    pub async fn connect(&self, key: &NodePrivate) -> anyhow::Result<Connection> {
        let mut endpoint = Endpoint::new(&self.ready.listeners.derp)?;
        endpoint.insecure_for_tests = true;
        let builder = ClientBuilder::new(key.clone()).endpoint(endpoint);
        Ok(builder.connect(&TaskTracker::new(), &CancellationToken::new()).await?)
    }
}

/// A process that is killed on drop.
#[derive(Debug)]
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        // It may have exited already.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}
