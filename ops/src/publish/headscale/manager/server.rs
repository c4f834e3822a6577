//! Observes and restarts Headscale's process.

use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, bail, ensure};
use causeway_proto::derpmap::DerpMap;
use reqwest::{Client, Url};
use serde::{Deserialize, Serialize};
use tokio::net::{TcpStream, UnixStream};
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use super::settings::Settings;
use crate::base::web;
use crate::publish::headscale::debug_page::DebugPage;
use crate::publish::headscale::local::Config;

/// `reset-failed` clears systemd's start limit, which would otherwise leave Headscale down after five quick restarts.
const SYSTEMD_RESTART: &str = "systemctl reset-failed headscale.service; systemctl restart headscale.service";
/// More than the 90 s after which systemd kills a service that does not stop.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(100);
/// Headscale's check for updates can hold up its start for 30 s.
const START_TIMEOUT: Duration = Duration::from_secs(45);
const START_INTERVAL: Duration = Duration::from_millis(100);
/// Without the debug page, which opens last, a start counts once the main listener has been open for this long.
const SETTLING: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const PAGE_LEN_MAX: usize = 64 << 20;

/// One process of Headscale.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Run {
    pub(super) started: SystemTime,
}

pub(super) struct Server {
    settings: Settings,
    listener: Option<Listener>,
}

/// Headscale's metrics listener.
struct Listener {
    url: Url,
    client: Client,
    map_page: DebugPage,
}

impl Server {
    pub(super) fn new(settings: &Settings) -> Self {
        Self { settings: settings.clone(), listener: None }
    }

    /// `None` if Headscale is not running.
    pub(super) async fn run(&mut self, config: &Config) -> Option<Run> {
        if self.settings.is_in_container { self.run_by_metrics(config).await } else { run_by_socket(config).await }
    }

    /// A container hides Headscale's socket.
    pub(super) async fn is_in_container(&mut self, config: &Config) -> bool {
        run_by_socket(config).await.is_none() && self.run_by_metrics(config).await.is_some()
    }

    /// Headscale's systemd unit hides what this metric needs.
    async fn run_by_metrics(&mut self, config: &Config) -> Option<Run> {
        let metrics = self.page(config, "metrics").await?;
        let seconds: f64 = metrics.lines().find_map(|line| line.strip_prefix("process_start_time_seconds "))?.parse().ok()?;
        // It is based on the time of boot, which the kernel rounds down to a second.
        Some(Run { started: SystemTime::UNIX_EPOCH.checked_add(Duration::try_from_secs_f64(seconds + 1.0).ok()?)? })
    }

    pub(super) async fn served(&mut self, config: &Config) -> anyhow::Result<DerpMap> {
        Ok(self.listener(config)?.map_page.served().await?)
    }

    /// The active policy. `/debug/policy` shows the file instead.
    pub(super) async fn policy(&mut self, config: &Config) -> Option<String> {
        let page = self.page(config, "debug/policy-manager").await?;
        Some(page.split("\n\n").find(|part| part.starts_with("Policy:")).unwrap_or_default().to_owned())
    }

    /// Fails if there is no way to restart Headscale, or if systemd is stopping it.
    pub(super) async fn check_restartable(&self) -> anyhow::Result<()> {
        ensure!(
            self.settings.restart_command.is_some() || self.unit_state().await.as_deref() == Some("running"),
            "headscale.service is not running: start it, or pass --restart-command, such as 'docker restart headscale'"
        );
        Ok(())
    }

    /// Returns once a new process serves.
    pub(super) async fn restart(&mut self, config: &Config) -> anyhow::Result<Run> {
        ensure!(self.unit_state().await.as_deref() != Some("dead"), "headscale.service was stopped: start it");
        let old = self.run(config).await;
        let mut command = Command::new("/bin/sh");
        command.args(["-c", self.settings.restart_command.as_deref().unwrap_or(SYSTEMD_RESTART)]);
        // Ctrl-C must reach neither the command, nor a Headscale that it starts.
        command.process_group(0).stdin(Stdio::null()).stdout(std::io::stderr());
        let ended = timeout(COMMAND_TIMEOUT, command.status()).await.context("Headscale's restart command does not end")?;
        let status = ended.context("failed to run /bin/sh")?;
        ensure!(status.success(), "Headscale's restart command failed ({status})");

        let deadline = Instant::now() + START_TIMEOUT;
        while Instant::now() < deadline {
            if let Some(run) = self.run(config).await
                && Some(run) != old
                && self.is_ready(config, run).await
            {
                return Ok(run);
            }
            let has_exited = matches!(self.unit_state().await.as_deref(), Some("auto-restart" | "failed" | "dead"));
            ensure!(!has_exited, "Headscale exited after its restart");
            sleep(START_INTERVAL).await;
        }
        bail!("no new Headscale process answered within {} s of the restart", START_TIMEOUT.as_secs())
    }

    async fn is_ready(&mut self, config: &Config, run: Run) -> bool {
        if self.settings.is_in_container || self.served(config).await.is_ok() {
            return true;
        }
        let Some(address) = config.address() else { return false };
        if !matches!(timeout(REQUEST_TIMEOUT, TcpStream::connect(address)).await, Ok(Ok(_))) {
            return false;
        }
        sleep(SETTLING).await;
        self.run(config).await == Some(run)
    }

    /// `None` with a restart command.
    async fn unit_state(&self) -> Option<String> {
        if self.settings.restart_command.is_some() {
            return None;
        }
        let mut show = Command::new("systemctl");
        let shown = show.args(["show", "--property=SubState", "--value", "headscale.service"]).output().await.ok()?;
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
            _ => Listener { client: web::client(&url, None, REQUEST_TIMEOUT)?, map_page: DebugPage::new(&url)?, url },
        };
        Ok(self.listener.insert(listener))
    }
}

fn socket(config: &Config) -> &Path {
    Path::new(config.text("unix_socket").unwrap_or("/var/run/headscale/headscale.sock"))
}

/// Headscale creates its socket at each start.
async fn run_by_socket(config: &Config) -> Option<Run> {
    let socket = config.locate(socket(config));
    let started = socket.metadata().ok()?.modified().ok()?;
    UnixStream::connect(&socket).await.ok().map(|_| Run { started })
}

pub(super) fn absence(config: &Config) -> String {
    format!(
        "Headscale is not running at {}: start it; for a container, pass --headscale-metrics URL to `causeway link --manage`",
        socket(config).display()
    )
}
