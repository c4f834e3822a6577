//! The node's files on this machine, and the process that runs it: systemd's, or a child in the foreground.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use rustix::process::{Pid, Signal, geteuid, kill_process};
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::config::Config;
use super::daemon;
use crate::base::failure::Failure;
use crate::base::files::{FileLock, make_private_dir, remove_file, write_atomically};
use crate::base::output::note;
use crate::base::{quote, text};
use crate::client::api::Operator;
use crate::client::connection::{DEFAULT_SOCKET, DEFAULT_TIMEOUT, Target, open};
use crate::install::host::service::Service;
use crate::install::host::{eviction, leash};
use crate::install::local::node::causewayd;
use crate::install::machine::here::{CONFIG, DATA, PROGRAM};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Starts the line that records which command wrote a configuration.
const ORIGIN: &str = "# Written by: ";

pub(crate) struct Installation {
    pub(crate) file: PathBuf,
    pub(crate) data_dir: PathBuf,
    /// The configuration that was there before.
    pub(crate) existing: Option<Config>,
    socket: PathBuf,
    has_systemd: bool,
    /// The node exits when the lock is released, so also if this process is killed.
    child: Option<(Child, FileLock, TempDir)>,
    /// Keeps out a second command.
    lock: Option<File>,
}

impl Installation {
    /// The installation in `dir`, or else the system's. A dry run creates nothing.
    pub(crate) fn open(dir: Option<&Path>, is_dry_run: bool) -> Result<Self, Failure> {
        let (file, data_dir) = match dir.map(std::path::absolute).transpose().context("--dir")? {
            Some(dir) => (dir.join("causewayd.toml"), dir.join("data")),
            None if geteuid().is_root() || is_dry_run => (CONFIG.into(), DATA.into()),
            None => {
                return Err(Failure::Usage("installing the service needs root: use sudo, or try it out with --dir".to_owned()));
            }
        };
        let has_systemd = dir.is_none() && Service::here() == Service::Systemd;
        if has_systemd && !Path::new(PROGRAM).exists() {
            return Err(Failure::Usage(format!("the service needs {PROGRAM}: install the package, or try it out with --dir")));
        }
        let lock = (!is_dry_run).then(|| lock(&file.with_file_name(""))).transpose()?;
        let existing = match text::read(&file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            read => {
                Some(Config(read.and_then(|text| text.parse().map_err(io::Error::other)).context(file.display().to_string())?))
            }
        };
        let mut this = Self { file, socket: PathBuf::new(), data_dir, existing, has_systemd, child: None, lock };
        this.locate(&this.existing.clone().unwrap_or_default());
        Ok(this)
    }

    fn locate(&mut self, config: &Config) {
        let path = |key| Some(config.text(key)).filter(|path| !path.is_empty()).map(PathBuf::from);
        self.data_dir = path("data_dir").unwrap_or_else(|| self.data_dir.clone());
        self.socket = path("operator.socket").unwrap_or_else(|| self.data_dir.join("operator.sock"));
    }

    /// The command that wrote the existing configuration.
    pub(crate) fn origin(&self) -> Option<String> {
        self.existing.as_ref()?.0.to_string().lines().find_map(|line| line.strip_prefix(ORIGIN)).map(str::to_owned)
    }

    /// Whether the node has left its fleet or was evicted, so that it does not start.
    pub(crate) fn has_left(&self) -> bool {
        eviction::is_recorded(&self.data_dir)
    }

    /// The files of the mesh key and of the next one.
    pub(super) fn key_files(&self) -> [PathBuf; 2] {
        ["mesh.key", "mesh.key.next"].map(|name| self.file.with_file_name(name))
    }

    /// Completes `config` with this installation's paths and `fields`, has the node's program check it, and returns its text.
    pub(crate) async fn render(&mut self, mut config: Config, fields: &[String], origin: &str) -> Result<String, Failure> {
        let [key_file, _] = self.key_files();
        config.set_path("data_dir", &self.data_dir);
        config.set_path("mesh_key_file", &key_file);
        config.set_all(fields).await?;
        self.locate(&config);
        let remains =
            [key_file, self.data_dir.join("identity")].into_iter().find(|path| self.existing.is_none() && path.exists());
        if let Some(path) = remains {
            return Err(anyhow!(
                "{} belongs to an earlier node: restore {}, or {}",
                path.display(),
                self.file.display(),
                self.removal()
            )
            .into());
        }
        let body = config.0.to_string();
        let body: String = body.split_inclusive('\n').filter(|line| !line.starts_with(ORIGIN)).collect();
        let hint = if self.existing.is_none() {
            "# Every key is explained in /usr/share/doc/causeway/examples/causewayd.toml.\n\n"
        } else {
            ""
        };
        let text = format!("{ORIGIN}{origin}\n{hint}{body}");
        daemon::check(&text, self.has_left()).await.map_err(|error| Failure::Usage(format!("{error:#}")))?;
        Ok(text)
    }

    /// Advice on how to start over.
    pub(crate) fn removal(&self) -> String {
        let [key_file, _] = self.key_files();
        let stop = if self.has_systemd { "run `systemctl stop causeway`" } else { "stop the node" };
        format!("{stop} and delete {}, {} and {}", self.file.display(), key_file.display(), self.data_dir.display())
    }

    pub(crate) fn write(&self, config: &str, keys: &[String]) -> anyhow::Result<()> {
        for (index, file) in self.key_files().iter().enumerate() {
            keys.get(index).map_or_else(|| remove_file(file), |key| write_atomically(file, &format!("{key}\n"), 0o600))?;
        }
        write_atomically(&self.file, config, 0o640)
    }

    /// The node, if it runs and serves.
    pub(crate) async fn operator(&self) -> Option<Operator> {
        let mut operator = open(&Target::Socket(self.socket.clone()), DEFAULT_TIMEOUT).await.ok()?;
        operator.drain_status("").await.ok().map(|_| operator)
    }

    /// Starts the node unless it runs, and waits until it serves.
    pub(crate) async fn start(&mut self) -> anyhow::Result<Operator> {
        if let Some(operator) = self.operator().await {
            return Ok(operator);
        }
        eviction::check_may_start(&self.data_dir)?;
        if !self.has_systemd {
            self.spawn()?;
        } else if let Err(error) = Service::Systemd.restart().await {
            bail!("the node does not start ({error:#}){}", self.log().await);
        }
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            if let Some(operator) = self.operator().await {
                return Ok(operator);
            }
            let has_exited = self.child.as_mut().is_some_and(|(child, ..)| !matches!(child.try_wait(), Ok(None)));
            ensure!(!has_exited && Instant::now() < deadline, "the node does not start{}", self.log().await);
            sleep(POLL_INTERVAL).await;
        }
    }

    fn spawn(&mut self) -> anyhow::Result<()> {
        let (dir, mut command) = (tempfile::tempdir()?, Command::new(causewayd()?));
        let leash = dir.path().join("leash");
        let held = leash::hold(&leash)?;
        command.arg("--config").arg(&self.file).arg("--leash").arg(&leash).stdin(Stdio::null()).process_group(0);
        if !text::read(&self.file)?.contains("filter") && std::env::var_os("CAUSEWAYD_LOG_FILTER").is_none() {
            // Its log would bury the next steps.
            command.env("CAUSEWAYD_LOG_FILTER", "warn");
        }
        self.child = Some((command.spawn().context("failed to run causewayd")?, held, dir));
        Ok(())
    }

    /// The end of the service's log, to append to an error. A child logs to the terminal.
    pub(super) async fn log(&self) -> String {
        if self.has_systemd { format!("; its log ends with:\n{}", Service::Systemd.last_words().await) } else { String::new() }
    }

    pub(super) async fn stop(&mut self) -> anyhow::Result<()> {
        if let Some((mut child, _held, _dir)) = self.child.take() {
            if let Some(pid) = child.id().and_then(|pid| Pid::from_raw(pid.try_into().ok()?)) {
                kill_process(pid, Signal::TERM)?;
            }
            child.wait().await?;
        } else if self.has_systemd {
            Service::Systemd.stop().await?;
        }
        ensure!(self.operator().await.is_none(), "the node runs outside systemd: stop it first");
        Ok(())
    }

    /// Keeps a node in the foreground running until `stop`.
    pub(crate) async fn finish(mut self, stop: &CancellationToken) -> Result<(), Failure> {
        self.lock = None;
        let Some((child, ..)) = &mut self.child else { return Ok(()) };
        note("the node runs in the foreground until Ctrl-C; the same command starts it again");
        if self.socket != Path::new(DEFAULT_SOCKET) {
            note(&format!("other commands reach it with --socket {}", quote::path(&self.socket)));
        }
        match stop.run_until_cancelled(child.wait()).await {
            Some(ended) => Err(anyhow!("the node has exited ({})", ended.context("causewayd")?).into()),
            None => Ok(self.stop().await?),
        }
    }

    /// Reports a failure of a node that stays installed. In the foreground it is a warning, because exiting would stop the node.
    pub(crate) fn tolerate<T>(&mut self, result: Option<Result<T, Failure>>) -> Result<Option<T>, Failure> {
        let runs_here = self.child.as_mut().is_some_and(|(child, ..)| matches!(child.try_wait(), Ok(None)));
        match result.unwrap_or_else(|| Err(anyhow!("interrupted").into())) {
            Err(failure) if runs_here => {
                note(&format!("warning: {failure}"));
                Ok(None)
            }
            result => result.map(Some),
        }
    }
}

fn lock(dir: &Path) -> anyhow::Result<File> {
    if !dir.exists() {
        make_private_dir(dir)?;
    }
    let file = File::open(dir).with_context(|| dir.display().to_string())?;
    file.try_lock().ok().context("another `causeway init` or `causeway join` is running on this machine")?;
    Ok(file)
}
