//! The node's files on this machine, and the process that runs it: systemd's, or a child in the foreground.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use causeway_proto::key::MeshKey;
use rustix::process::geteuid;
use tokio_util::sync::CancellationToken;

use super::check::{apply_overrides, check};
use crate::base::failure::Failure;
use crate::base::files::make_private_dir;
use crate::base::output::note;
use crate::base::{quote, text};
use crate::client::api::Operator;
use crate::client::connection::DEFAULT_SOCKET;
use crate::install::config::{Config, key};
use crate::install::container::create_in_volume;
use crate::install::host::foreground::{self, Foreground};
use crate::install::host::service::{Service, succeed};
use crate::install::host::{self, Host, Runner, StartError, eviction};
use crate::install::paths::{CONFIG, DATA, PROGRAM};
use crate::install::plan::Plan;

const FILE_NAME: &str = "causewayd.toml";
const START_TIMEOUT: Duration = Duration::from_secs(60);
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// Starts the line that records which command wrote a configuration.
const ORIGIN: &str = "# Written by: ";
const HINT: &str = "# Every key is explained in /usr/share/doc/causeway/examples/causewayd.toml.\n\n";

/// The directory in a container's volume that holds the configuration and the mesh key.
pub(super) const VOLUME_DIR: &str = "setup";

#[derive(Clone, Copy)]
pub(crate) enum Location<'a> {
    System,
    Dir(&'a Path),
    /// A container's volume. It is the data directory, so the operator socket has its usual path.
    Volume(&'a Path),
}

pub(crate) struct Installation {
    pub(crate) file: PathBuf,
    pub(crate) data_dir: PathBuf,
    /// The configuration that was there before.
    pub(crate) existing: Option<Config>,
    pub(super) host: Host,
    /// The existing mesh key file already has the key of the node that is being installed.
    pub(super) has_own_key: bool,
    /// The fleet has evicted the node, which has not learned of that yet.
    pub(super) is_evicted: bool,
    pub(super) is_in_volume: bool,
    /// The mesh key of a node that is in the data directory already, and that gets its first configuration file.
    pub(super) adopted_key: Option<MeshKey>,
    /// The lock that keeps a second `init` or `join` from running at the same time.
    lock: Option<File>,
}

impl Installation {
    /// Locks the installation at `location` and reads its configuration. A dry run creates and locks nothing.
    pub(crate) fn open(location: Location<'_>, is_dry_run: bool) -> Result<Self, Failure> {
        let (file, data_dir) = match location {
            Location::Dir(dir) => {
                let dir = std::path::absolute(dir).context("--dir")?;
                (dir.join(FILE_NAME), dir.join("data"))
            }
            Location::Volume(volume) => {
                if !is_dry_run {
                    create_in_volume(&volume.join(VOLUME_DIR))?;
                }
                (volume.join(VOLUME_DIR).join(FILE_NAME), volume.to_owned())
            }
            Location::System if !Path::new(CONFIG).exists() && Path::new(DATA).join(VOLUME_DIR).join(FILE_NAME).exists() => {
                return Err(Failure::Usage(
                    "this node follows its container's command: edit that, and recreate the container".to_owned(),
                ));
            }
            Location::System if geteuid().is_root() || is_dry_run => (CONFIG.into(), DATA.into()),
            Location::System => {
                return Err(Failure::Usage("installing the service needs root: use sudo, or try it out with --dir".to_owned()));
            }
        };
        let is_in_volume = matches!(location, Location::Volume(_));
        let has_systemd = matches!(location, Location::System) && Service::here() == Service::Systemd;
        if has_systemd && !Path::new(PROGRAM).exists() {
            return Err(Failure::Usage(format!("the service needs {PROGRAM}: install the package, or try it out with --dir")));
        }
        let lock = if is_dry_run { None } else { Some(lock(&file.with_file_name(""))?) };
        let existing = read_config(&file).with_context(|| file.display().to_string())?;
        let runner = if has_systemd {
            Runner::System(Service::Systemd)
        } else {
            Runner::Foreground(Foreground::new(file.clone(), !is_in_volume))
        };
        let mut this = Self {
            file,
            data_dir,
            existing,
            host: Host { runner, socket: PathBuf::new() },
            has_own_key: false,
            is_evicted: false,
            is_in_volume,
            adopted_key: None,
            lock,
        };
        this.locate(&this.existing.clone().unwrap_or_default());
        Ok(this)
    }

    fn locate(&mut self, config: &Config) {
        if let Some(data_dir) = config.get(key::DATA_DIR) {
            self.data_dir = data_dir;
        }
        self.host.socket = config.get(key::OPERATOR_SOCKET).unwrap_or_else(|| self.data_dir.join("operator.sock"));
    }

    pub(super) const fn has_systemd(&self) -> bool {
        matches!(self.host.runner, Runner::System(Service::Systemd))
    }

    /// The command that wrote the existing configuration.
    pub(crate) fn origin(&self) -> Option<String> {
        self.existing.as_ref()?.to_string().lines().find_map(|line| line.strip_prefix(ORIGIN)).map(str::to_owned)
    }

    /// Whether the node has left its fleet or was evicted, so that it does not start.
    pub(crate) fn has_left(&self) -> bool {
        self.is_evicted || eviction::is_recorded(&self.data_dir)
    }

    /// Whether `init` or `join` has installed a node that is still in its fleet.
    pub(crate) fn is_changeable(&self) -> bool {
        self.origin().is_some() && !self.has_left()
    }

    /// The files of the mesh key and of the next one.
    pub(super) fn key_files(&self) -> [PathBuf; 2] {
        ["mesh.key", "mesh.key.next"].map(|name| self.file.with_file_name(name))
    }

    /// Completes `config` with this installation's paths and `fields`, has the node's program check it, and returns its text.
    pub(crate) fn render(&mut self, mut config: Config, fields: &[String], origin: &str) -> Result<String, Failure> {
        let [key_file, _] = self.key_files();
        config.set_absolute(key::DATA_DIR, &self.data_dir);
        config.set_absolute(key::MESH_KEY_FILE, &key_file);
        apply_overrides(&mut config, fields)?;
        self.locate(&config);
        let other_key = (!self.has_own_key).then_some(key_file);
        let remains =
            other_key.into_iter().chain([self.data_dir.join("identity")]).find(|path| self.existing.is_none() && path.exists());
        if let Some(path) = remains.filter(|_| self.adopted_key.is_none()) {
            return Err(anyhow!(
                "{} belongs to an earlier node: restore {}, or {}",
                path.display(),
                self.file.display(),
                self.removal()
            )
            .into());
        }
        let body = config.to_string();
        let body: String = body.split_inclusive('\n').filter(|line| !line.starts_with(ORIGIN)).collect();
        let hint = if self.existing.is_none() && !body.contains(HINT) { HINT } else { "" };
        let text = format!("{ORIGIN}{origin}\n{hint}{body}");
        check(&text, self.has_left())?;
        Ok(text)
    }

    /// Advice on how to start over.
    pub(crate) fn removal(&self) -> String {
        if self.is_in_volume {
            return "give the container a new volume, and keep the old one: it may have the only copy of a fleet's mesh key and state".to_owned();
        }
        let [key_file, _] = self.key_files();
        let stop = if self.has_systemd() { "run `systemctl stop causeway`" } else { "stop the node" };
        format!(
            "{stop} and move {}, {} and {} to a safe place: they may be the only copy of a fleet's mesh key and state",
            self.file.display(),
            key_file.display(),
            self.data_dir.display()
        )
    }

    /// The files of a node that enters a fleet. `keys` are its mesh key and possibly the next one.
    pub(super) fn plan_new_member(&self, config: &str, keys: &[String]) -> Plan {
        let mut plan = Plan::default();
        if self.existing.is_some() {
            // The node discards its old fleet when it starts (`recovery.md`).
            plan.write(self.data_dir.join(eviction::REJOIN_FILE), "", 0o644);
            plan.remove(self.data_dir.join("policy"));
        }
        for (index, file) in self.key_files().into_iter().enumerate() {
            match keys.get(index) {
                Some(key) => plan.write_mesh_key(file, key),
                None => plan.remove(file),
            }
        }
        plan.write(&self.file, config, 0o640);
        plan
    }

    /// Writes the files of `plan`, starts the node and connects to it. The node must be stopped beforehand.
    pub(super) async fn install(&mut self, plan: &Plan) -> anyhow::Result<Operator> {
        let announce = || note(&format!("wrote {}; starting the node", self.file.display()));
        let started = self.host.install(plan, START_TIMEOUT, announce).await;
        self.connect(started).await
    }

    /// Starts the node unless it runs, and waits until it serves.
    pub(super) async fn start(&mut self) -> anyhow::Result<Operator> {
        if let Some(operator) = self.host.operator().await {
            return Ok(operator);
        }
        eviction::check_may_start(&self.data_dir)?;
        let started = self.host.restart(START_TIMEOUT).await;
        self.connect(started).await
    }

    /// Prepares for [`Self::restart`]. A node in the foreground of another `init` or `join` is stopped, which ends that command.
    pub(super) async fn take_over(&mut self) -> anyhow::Result<()> {
        let Some(mut operator) = self.host.operator().await else { return Ok(()) };
        if self.host.runs().await {
            return Ok(());
        }
        if self.file == Path::new(CONFIG) && Service::Supervisor.runs().await {
            self.host.runner = Runner::System(Service::Supervisor);
            return Ok(());
        }
        let pid = operator.node_status().await.map_err(Failure::from)?.pid;
        drop(operator);
        let node = foreground::find(pid, &self.file);
        let node =
            node.context("the node must restart, but something else has started it: stop it, and run the command again")?;
        note("the node moves to this command from the one that has started it");
        node.stop(STOP_TIMEOUT).await.map(drop)
    }

    /// Restarts the node without a drain, and waits until it serves.
    pub(super) async fn restart(&mut self) -> anyhow::Result<()> {
        if self.has_systemd() {
            // Reset systemd's start rate limit, which could otherwise block the rollback to a working configuration.
            drop(succeed("systemctl", &["reset-failed", "causeway"]).await);
        }
        let started = self.host.restart(START_TIMEOUT).await;
        self.connect(started).await.map(drop)
    }

    async fn connect(&self, started: Result<(), StartError>) -> anyhow::Result<Operator> {
        let cause = match started {
            Ok(()) => return Ok(host::connect(&self.host.socket).await?),
            Err(StartError::Service(error)) => format!(" ({error:#})"),
            Err(StartError::Other(error)) => return Err(error),
            Err(_) => String::new(),
        };
        if self.has_systemd() {
            bail!("the node does not start{cause}; its log ends with:\n{}", Service::Systemd.last_words().await);
        }
        bail!("the node does not start")
    }

    pub(crate) async fn stop(&mut self) -> anyhow::Result<()> {
        self.host.stop().await?;
        ensure!(self.host.operator().await.is_none(), "the node runs outside systemd: stop it first");
        Ok(())
    }

    /// Keeps a node in the foreground running until `stop`.
    pub(crate) async fn finish(mut self, stop: &CancellationToken) -> Result<(), Failure> {
        self.lock = None;
        let Runner::Foreground(node) = &mut self.host.runner else { return Ok(()) };
        let Some(child) = node.child() else { return Ok(()) };
        if stop.is_cancelled() {
            return Ok(self.stop().await?);
        }
        note("the node runs in the foreground until Ctrl-C; the same command starts it again");
        if self.host.socket != Path::new(DEFAULT_SOCKET) {
            note(&format!("other commands reach it with --socket {}", quote::path(&self.host.socket)));
        }
        match stop.run_until_cancelled(child.wait()).await {
            Some(ended) => Err(anyhow!("the node has exited ({})", ended.context("causewayd")?).into()),
            None => Ok(self.stop().await?),
        }
    }

    /// Reports a failure of a node that stays installed. For a node in the foreground it is only a warning, because exiting would
    /// stop the node. In a container, the caller handles the failure.
    pub(crate) fn tolerate<T>(&self, result: Option<Result<T, Failure>>) -> Result<Option<T>, Failure> {
        let runs_here = matches!(&self.host.runner, Runner::Foreground(node) if node.runs());
        match result.unwrap_or_else(|| Err(anyhow!("interrupted").into())) {
            Err(failure) if runs_here && !self.is_in_volume => {
                note(&format!("warning: {failure}"));
                Ok(None)
            }
            result => result.map(Some),
        }
    }
}

/// The text of an installed configuration, with `origin` as the command in its `# Written by:` line.
pub(super) fn with_origin(config: &Config, origin: &str) -> String {
    let replace = |line: &str| if line.starts_with(ORIGIN) { format!("{ORIGIN}{origin}\n") } else { line.to_owned() };
    config.to_string().split_inclusive('\n').map(replace).collect()
}

fn read_config(file: &Path) -> anyhow::Result<Option<Config>> {
    match text::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        text => Ok(Some(text?.parse()?)),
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
