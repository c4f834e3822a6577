//! Observes and restarts Headscale's process.

use std::convert::Infallible;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, anyhow, bail, ensure};
use futures::future::OptionFuture;
use reqwest::{Client, Url};
use rustix::process::{Signal, pidfd_send_signal};
use serde::{Deserialize, Serialize};
use tokio::net::UnixStream;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use super::configtest;
use super::log::{LogFile, journal_error};
use super::process::{Kind, Process};
use super::settings::Settings;
use crate::base::output::note;
use crate::base::web;
use crate::publish::headscale::debug_page::{DebugPage, version_page};
use crate::publish::headscale::embedded;
use crate::publish::headscale::local::Config;
use crate::publish::headscale::output::unknown_release;
use crate::publish::headscale::running::Running;
use crate::publish::map::Map;

const UNIT: &str = "headscale.service";
/// `reset-failed` clears systemd's start limit, which would otherwise leave Headscale down after five quick restarts.
const SYSTEMD_RESTART: &str = "systemctl reset-failed headscale.service; systemctl restart headscale.service";
/// Time limit for the restart command. It exceeds the 90 s after which systemd kills a service that does not stop.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(100);
/// Time limit for a new Headscale process to answer. Its check for updates can delay its start by 30 s.
const START_TIMEOUT: Duration = Duration::from_secs(45);
/// How long a supervisor may take to start the next process.
const SUPERVISOR_DELAY: Duration = Duration::from_secs(6);
const START_INTERVAL: Duration = Duration::from_millis(100);
/// If the debug page, which opens last, is unavailable, Headscale counts as started once its main listener has been open for this
/// long.
const SETTLING: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const PAGE_LEN_MAX: usize = 64 << 20;
/// The start time in the metrics is based on the time of boot, which the kernel rounds down to a second.
const BOOT_ROUNDING: Duration = Duration::from_secs(1);

/// Identifies one Headscale process by its start time.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Run {
    pub(super) started: SystemTime,
}

pub(super) struct Server {
    settings: Settings,
    listener: Option<Listener>,
    /// The last Headscale process that was inspected.
    instance: Option<Instance>,
}

/// The facts about one Headscale process that do not change while it runs.
struct Instance {
    run: Run,
    /// The process, or the reason why it is unknown.
    process: Result<Process, String>,
    settings: Running,
    working_dir: Option<PathBuf>,
    kind: Option<Kind>,
    log: Option<LogFile>,
    release_warning: Option<String>,
}

/// Headscale's metrics listener.
struct Listener {
    url: Url,
    client: Client,
    debug_page: DebugPage,
}

impl Server {
    pub(super) fn new(settings: &Settings) -> Self {
        Self { settings: settings.clone(), listener: None, instance: None }
    }

    /// Identifies Headscale's current process. `None` if it is not running.
    pub(super) async fn run(&mut self, config: &Config) -> Option<Run> {
        if self.settings.is_in_container { self.run_by_metrics(config).await } else { run_by_socket(config).await }
    }

    /// Whether Headscale runs in a container, which hides its socket but not its metrics.
    pub(super) async fn is_in_container(&mut self, config: &Config) -> bool {
        run_by_socket(config).await.is_none() && self.run_by_metrics(config).await.is_some()
    }

    /// Identifies the process by the start time in its metrics. This does not work under Headscale's systemd unit, which hides
    /// what that metric needs.
    async fn run_by_metrics(&mut self, config: &Config) -> Option<Run> {
        let metrics = self.page(config, "metrics").await?;
        let seconds: f64 = metrics.lines().find_map(|line| line.strip_prefix("process_start_time_seconds "))?.parse().ok()?;
        Some(Run {
            started: SystemTime::UNIX_EPOCH
                .checked_add(Duration::try_from_secs_f64(seconds + BOOT_ROUNDING.as_secs_f64()).ok()?)?,
        })
    }

    /// Adds the settings that `run` uses to `config`.
    pub(super) async fn inspect(&mut self, mut config: Config, run: Run) -> Config {
        let mut instance = match self.instance.take() {
            Some(instance) if instance.run == run => instance,
            _ => self.find_instance(&config, run).await,
        };
        config.working_dir = instance.working_dir.clone();
        config.running = instance.settings.clone();
        // Read the debug page after applying the variables, because one of them can change its listener's address.
        if !config.running.has_page()
            && let Ok(listener) = self.listener(&config)
        {
            config.running.add_page(listener.debug_page.settings().await);
            instance.settings = config.running.clone();
        }
        self.instance = Some(instance);
        config
    }

    async fn find_instance(&self, config: &Config, run: Run) -> Instance {
        let process = if self.settings.is_in_container {
            Process::started_at(run.started - BOOT_ROUNDING, &config.file).context("it runs in a container")
        } else {
            async { Process::of_socket(&connect(config).await?.peer_cred()?, self.settings.child.is_some()) }.await
        };
        let (mut settings, mut working_dir, mut release) = (Running::default(), None, None);
        if let Ok(process) = &process {
            settings.add_variables(|name| process.variable(name).map(str::to_owned));
            working_dir = process.uid().and_then(|_| process.entry("cwd").read_link().ok());
            release = configtest::version(process).await;
        }
        if let (None, Some(url)) = (&release, config.url()) {
            release = version_page(&url).await;
        }
        settings.add_release(release.as_deref().unwrap_or_default());
        Instance {
            run,
            settings,
            working_dir,
            kind: process.as_ref().ok().and_then(Process::kind),
            log: process.as_ref().ok().and_then(LogFile::of),
            release_warning: release.as_deref().and_then(unknown_release),
            process: process.map_err(|why| format!("{why:#}")),
        }
    }

    pub(super) fn has_inspected(&self, run: Run) -> bool {
        self.instance.as_ref().is_some_and(|instance| instance.run == run)
    }

    /// The process that was inspected last, or why it is unknown.
    pub(super) fn process(&self) -> Result<&Process, &str> {
        self.instance.as_ref().ok_or("it is not running")?.process.as_ref().map_err(String::as_str)
    }

    pub(super) fn release_warning(&self) -> Option<String> {
        self.instance.as_ref()?.release_warning.clone()
    }

    pub(super) async fn served(&mut self, config: &Config) -> anyhow::Result<Map> {
        Ok(self.listener(config)?.debug_page.served().await?)
    }

    /// The active policy. `/debug/policy` shows the file instead.
    pub(super) async fn policy(&mut self, config: &Config) -> Option<String> {
        let page = self.page(config, "debug/policy-manager").await?;
        Some(page.split("\n\n").find(|part| part.starts_with("Policy:")).unwrap_or_default().to_owned())
    }

    /// Fails if there is no way to restart Headscale, or if systemd is stopping it.
    pub(super) async fn check_restartable(&self) -> anyhow::Result<()> {
        ensure!(
            !self.settings.uses_systemd() || self.unit_state().await.as_deref() == Some("running"),
            "headscale.service is not running: start it, or pass --restart-command, such as 'docker restart headscale'"
        );
        Ok(())
    }

    /// Restarts Headscale, and returns once a new process serves.
    pub(super) async fn restart(&mut self, config: &Config) -> anyhow::Result<Run> {
        ensure!(self.unit_state().await.as_deref() != Some("dead"), "headscale.service was stopped: start it");
        let old = self.run(config).await;
        // A container's engine has a time limit of its own.
        let process =
            self.process().ok().filter(|process| process.uid().is_some() && old.is_some_and(|run| self.has_inspected(run)));
        let process = process.and_then(Process::pidfd);
        tokio::select! {
            restarted = self.replace(config, old) => restarted,
            Some(never) = OptionFuture::from(process.map(|process| kill_if_stuck(process, config))) => match never {},
        }
    }

    async fn replace(&mut self, config: &Config, old: Option<Run>) -> anyhow::Result<Run> {
        if let Some(child) = self.settings.child.clone() {
            let _starting = child.starting.lock().await;
            child.restart().await?;
            return self.await_successor(config, old).await;
        }
        let mut command = Command::new("/bin/sh");
        command.args(["-c", self.settings.restart_command.as_deref().unwrap_or(SYSTEMD_RESTART)]);
        // Ctrl-C must reach neither the command, nor a Headscale that it starts.
        command.process_group(0).stdin(Stdio::null()).stdout(std::io::stderr());
        let ended = timeout(COMMAND_TIMEOUT, command.status()).await.context("Headscale's restart command does not end")?;
        let status = ended.context("failed to run /bin/sh")?;
        if !status.success() {
            return Err(self.with_own_error(format!("Headscale's restart command failed ({status})")).await);
        }
        self.await_successor(config, old).await
    }

    async fn await_successor(&mut self, config: &Config, old: Option<Run>) -> anyhow::Result<Run> {
        let deadline = Instant::now() + START_TIMEOUT;
        let mut first_missing = None;
        while Instant::now() < deadline {
            if let Some(run) = self.run(config).await
                && Some(run) != old
                && self.is_ready(config, run).await
            {
                return Ok(run);
            }
            let has_exited = match self.unit_state().await {
                Some(state) => matches!(state.as_str(), "auto-restart" | "failed" | "dead"),
                None if self.settings.child.is_some() => self.settings.has_child_exited(),
                None => self.lacks_process() && first_missing.get_or_insert_with(Instant::now).elapsed() >= SUPERVISOR_DELAY,
            };
            if has_exited {
                return Err(self.with_own_error("Headscale exited after its restart".to_owned()).await);
            }
            sleep(START_INTERVAL).await;
        }
        bail!("no new Headscale process answered within {} s of the restart", START_TIMEOUT.as_secs())
    }

    /// Whether no process like Headscale's is running. `false` if its processes are not visible from here.
    fn lacks_process(&self) -> bool {
        self.instance.as_ref().and_then(|instance| instance.kind.as_ref()).is_some_and(|kind| !kind.is_running())
    }

    async fn with_own_error(&self, what: String) -> anyhow::Error {
        match self.own_error().await {
            Some(error) => anyhow!("{what}, and Headscale says: {error}"),
            None => anyhow!("{what}: see its log"),
        }
    }

    /// The error with which Headscale has exited, from its log.
    async fn own_error(&self) -> Option<String> {
        match self.unit_state().await.as_deref() {
            Some("auto-restart" | "failed") => journal_error(UNIT).await,
            Some(_) => None,
            None => self.instance.as_ref()?.log.as_ref()?.error(),
        }
    }

    /// Describes a Headscale that is not running, with the remedy.
    pub(super) async fn absence(&self, config: &Config) -> String {
        if let Some(conflict) = embedded::taken_stun_port(config, None).filter(|_| !self.settings.is_in_container) {
            return conflict;
        }
        if let Some(error) = self.own_error().await {
            return format!("Headscale fails to start: fix what it reports: {error}");
        }
        if self.settings.is_in_container {
            return "Headscale is not running, or its metrics listener is unreachable: start it, and see its log".to_owned();
        }
        let hint = if self.instance.is_some() {
            ""
        } else {
            "; for a container, pass --headscale-metrics URL to `causeway link --manage`"
        };
        format!("Headscale is not running at {}: start it{hint}", socket(config).display())
    }

    pub(super) async fn is_ready(&mut self, config: &Config, run: Run) -> bool {
        if self.settings.is_in_container || self.served(config).await.is_ok() {
            return true;
        }
        let Some(address) = config.address() else { return false };
        if !matches!(timeout(REQUEST_TIMEOUT, causeway_dial::connect(&address)).await, Ok(Ok(_))) {
            return false;
        }
        sleep(SETTLING).await;
        self.run(config).await == Some(run)
    }

    /// The files that define the systemd unit and its variables. None without systemd. Fails if a required one is missing.
    pub(super) async fn unit_files(&self) -> anyhow::Result<Vec<PathBuf>> {
        let shown = self.unit_properties("FragmentPath,DropInPaths,EnvironmentFiles").await.unwrap_or_default();
        for required in shown.lines().filter_map(|line| line.strip_suffix(" (ignore_errors=no)")) {
            ensure!(
                Path::new(required).exists() || required.contains(['*', '?', '[']),
                "Causeway does not restart Headscale, because {UNIT} cannot start without {required}: restore that file"
            );
        }
        Ok(shown
            .split_whitespace()
            .filter(|word| word.starts_with('/'))
            .map(PathBuf::from)
            .filter(|file| file.exists())
            .collect())
    }

    async fn unit_state(&self) -> Option<String> {
        self.unit_properties("SubState").await
    }

    /// The named properties of the systemd unit. `None` without systemd.
    async fn unit_properties(&self, names: &str) -> Option<String> {
        if !self.settings.uses_systemd() {
            return None;
        }
        let shown = Command::new("systemctl").args(["show", "--property", names, "--value", UNIT]).output().await.ok()?;
        Some(String::from_utf8_lossy(shown.stdout.trim_ascii()).into_owned())
    }

    async fn page(&mut self, config: &Config, path: &str) -> Option<String> {
        let Listener { url, client, .. } = self.listener(config).ok()?;
        let (status, _, body) = web::send("Headscale", client.get(web::below(url, path.split('/'))), PAGE_LEN_MAX).await.ok()?;
        if status.is_success() { String::from_utf8(body).ok() } else { None }
    }

    fn listener(&mut self, config: &Config) -> anyhow::Result<&Listener> {
        let url = match &self.settings.metrics_url {
            Some(url) => url.parse()?,
            None => config.metrics_url().context("Headscale has no debug page")?,
        };
        let listener = match self.listener.take() {
            Some(listener) if listener.url == url => listener,
            _ => Listener { client: web::client(&url, None, REQUEST_TIMEOUT)?, debug_page: DebugPage::new(&url)?, url },
        };
        Ok(self.listener.insert(listener))
    }
}

/// Kills a Headscale that has closed its listener, but does not exit. After a connected machine was deleted, release 0.29 waits for
/// that machine forever, and systemd would leave it down for 90 s.
async fn kill_if_stuck(process: OwnedFd, config: &Config) -> Infallible {
    // Headscale gives its clients 3 s, and since 0.30 25 s.
    let (mut closed_seconds, limit) = (0, if config.running.is_since_0_30 { 30 } else { 6 });
    while let Some(address) = config.address().filter(|_| closed_seconds < limit) {
        sleep(Duration::from_secs(1)).await;
        let is_closed = matches!(timeout(REQUEST_TIMEOUT, causeway_dial::connect(&address)).await, Ok(Err(_)));
        closed_seconds = if is_closed { closed_seconds + 1 } else { 0 };
    }
    if closed_seconds == limit && pidfd_send_signal(&process, Signal::KILL).is_ok() {
        note(&format!("killed Headscale, which had not exited {limit} s after closing its listener"));
    }
    std::future::pending().await
}

fn socket(config: &Config) -> &Path {
    Path::new(config.text("unix_socket").unwrap_or("/var/run/headscale/headscale.sock"))
}

async fn connect(config: &Config) -> std::io::Result<UnixStream> {
    UnixStream::connect(config.locate(socket(config))).await
}

/// Identifies the process by the time of its socket, which Headscale creates at each start.
async fn run_by_socket(config: &Config) -> Option<Run> {
    let started = config.locate(socket(config)).metadata().ok()?.modified().ok()?;
    connect(config).await.ok().map(|_| Run { started })
}
