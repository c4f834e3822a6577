//! Runs a node, from the command line to shutdown. `startup` builds its parts.

mod bootstrap;
pub(crate) mod cli;
mod command;
mod conditions;
mod disk;
mod doors;
mod dual_stack;
mod enrol;
mod entries;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
mod growth;
pub(crate) mod host;
mod limits;
mod listeners;
pub(crate) mod mesh_port;
mod metrics_address;
mod moves;
mod packets;
mod pod;
mod preflight;
mod reach;
pub(crate) mod record;
pub(crate) mod reload;
pub(crate) mod sections;
pub(crate) mod settings;
mod startup;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use causeway_control::{Fatal, Handles};
use causeway_secret_file::input;
use futures::FutureExt;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::admin::operator::ReloadHandle;
use crate::base::config::Files;
use crate::base::lifecycle::runtimes::Runtimes;
use crate::base::lifecycle::shutdown::{SHUTDOWN_DEADLINE, Wanted};
use crate::base::lifecycle::tasks::Tasks;
use crate::base::telemetry::collector;
use crate::base::telemetry::logs::{self, LogFilter};
use crate::base::telemetry::process;
use crate::base::telemetry::traces::Traces;
use crate::server::http::metrics_port::METRICS;
use crate::server::listener::metrics::IngressMetrics;
pub use command::main;
use host::{Host, Process};
use listeners::Listeners;
use reload::Reloader;
use settings::{Config, Source};
use startup::Startup;

/// The delay before a restart, which lets the reply reach the operator.
const REPLY_TIME: Duration = Duration::from_millis(500);

/// What the command line adds to the configuration.
#[derive(Debug, Clone, Default)]
pub(crate) struct Options {
    /// `--ready-file`.
    pub ready_file: Option<PathBuf>,
    /// `--leash`: the node exits when no process holds a lock on this file.
    pub leash: Option<PathBuf>,
    /// The effective configuration as text, for the log.
    pub effective: String,
}

/// Runs a node that owns the process, until it gets a signal to stop.
pub(crate) fn run_process(config: Config, source: Source, options: &Options) -> anyhow::Result<()> {
    let runtimes =
        Runtimes::start(config.runtime.control, config.runtime.packet).context("failed to start the runtime threads")?;
    let ended = runtimes.block_on(supervise(config, source, options, &runtimes));
    runtimes.stop();
    ended
}

/// Sets up logs and traces, and runs the node with them.
async fn supervise(config: Config, source: Source, options: &Options, runtimes: &Runtimes) -> anyhow::Result<()> {
    let traces = config.otlp.as_ref().map(|otlp| Traces::start(otlp, &config.node.name, &config.region.code)).transpose()?;
    let log_filter = logs::init(&config.log.filter, config.log.format, traces.as_ref())?;
    process::count_panics();
    tracing::info!(version = crate::VERSION, node = %config.node.name, config = %options.effective, "starting");
    for warning in collector::warnings(config.otlp.as_ref()) {
        tracing::warn!("{warning}");
    }

    let process = Process::new(options, &config.node.data_dir, &config.node.name)?;
    let hurry = CancellationToken::new();
    let ended = run_in(process, config, (source, Some(log_filter)), runtimes, &hurry).await;
    let flush = if hurry.is_cancelled() { Traces::flush_briefly } else { Traces::flush };
    if let Some(Err(error)) = traces.as_ref().map(flush) {
        tracing::warn!(%error, "failed to export the remaining traces");
    }
    ended
}

/// Runs a node until `host` stops it, and joins its tasks. Cancels `hurry` if clients are waiting for the next process.
pub(crate) async fn run_in(
    mut host: impl Host,
    mut config: Config,
    (mut source, log_filter): (Source, Option<LogFilter>),
    runtimes: &Runtimes,
    hurry: &CancellationToken,
) -> anyhow::Result<()> {
    crate::dataplane::pump::distance::log_congestion_control();
    loop {
        let tasks = Tasks::default();
        let ended = live(&mut host, config, (source, log_filter.clone()), runtimes, &tasks, hurry).await;
        if let Err(left) = tasks.end(SHUTDOWN_DEADLINE).await {
            tracing::warn!(%left, "graceful shutdown timed out");
        }
        let Some(current) = ended? else { return Ok(()) };
        (config, source) = (Config::validate(&current.path, &current.file)?, current);
    }
}

/// Runs the node from its first listener to shutdown. Returns the current configuration if the node is to start again.
async fn live<H: Host>(
    host: &mut H,
    config: Config,
    (source, log_filter): (Source, Option<LogFilter>),
    runtimes: &Runtimes,
    tasks: &Tasks,
    hurry: &CancellationToken,
) -> anyhow::Result<Option<Source>> {
    let metrics = IngressMetrics::default();
    let (config, mesh_port) = tokio::select! {
        biased;
        completed = enrol::with_mesh_key(config, &source, &metrics, runtimes, tasks, H::awaiting_enrolment) => completed?,
        signal = host.stop_requested() => {
            tracing::info!(signal, "exiting before enrolment");
            return Ok(None);
        }
    };
    // No protocol may assume that admission is open before the stored policy is read.
    let closed = Config { admission: config.admission.closed(), ..config.clone() };
    let may_have_policy = source.file.admission.require_policy || source.file.has_policy(Files::Here);
    let listeners = Listeners::bind(if may_have_policy { &closed } else { &config }, &source, mesh_port, host.derp_listener())?;
    let metrics_bound = listeners.bound.get(METRICS);
    let (reload, mut reloads) = ReloadHandle::new();
    let for_backups = source.clone();
    let read_config = Arc::new(move || for_backups.text());
    let mut node = Startup { config: &config, file: &source.file, runtimes, tasks, hurry: hurry.clone(), metrics }
        .run(listeners, reload, read_config)
        .await?;
    // Startup has locked the data directory, so it is now safe to write there.
    if let Some(bound) = metrics_bound {
        metrics_address::remember(&config, bound);
    }
    let mut reloader = Reloader {
        source,
        doors: Arc::clone(&node.doors),
        config,
        policy: Arc::clone(&node.policy),
        rules: node.policy.subscribe(),
        was_open: false,
        networks: node.networks.clone(),
        certificate: Arc::clone(&node.certificate),
        log_filter,
        admin: node.control.admin.clone(),
        mesh_keys: node.control.mesh_keys.clone(),
        metrics: node.config_metrics.clone(),
    };

    reloader.apply_rules();
    reloader.source.file.log_without_effect();
    input::refuse_pipes();
    host.serving(&node.serving)?;
    tracing::info!(ready = ?node.serving.ready, "serving");
    let mut restored = std::pin::pin!(node.key_files.replaced.cancelled().then(|()| sleep(REPLY_TIME)).fuse());
    let restart = loop {
        tokio::select! {
            wanted = host.next_request() => match wanted {
                Wanted::Reload => drop(reloader.reload()),
                Wanted::End(signal) => {
                    tracing::info!(signal, "shutting down");
                    host.stopping();
                    break None;
                }
            },
            // The send fails if the operator has stopped waiting. The result of the reload is also logged.
            Some(asked) = reloads.recv() => drop(asked.send(reloader.reload())),
            () = node.listing.changed() => {
                node.serving.ready.listeners = node.listing.now();
                host.listeners_changed(&node.serving.ready)?;
            }
            Ok(()) = reloader.rules.changed() => reloader.apply_rules(),
            () = &mut restored => {
                tracing::info!("restored keys from a backup; they take effect with a restart");
                if host.restarting() {
                    break Some(reloader.source.clone());
                }
            }
            fatal = fatal(&mut node.control) => {
                if fatal != Fatal::Rejoining || !host.restarting() {
                    return Err(fatal.into());
                }
                tracing::info!("restarting to rejoin the fleet");
                break Some(reloader.source.clone());
            }
        }
    };
    // A restart within this process needs every connection closed, because they keep the data directory locked.
    node.stopper.stop(restart.is_none().then_some(hurry)).await;
    Ok(restart)
}

/// Waits until the control plane reports that the process must stop.
async fn fatal(control: &mut Handles) -> Fatal {
    loop {
        if let Some(fatal) = control.fatal.borrow_and_update().clone() {
            return fatal;
        }
        if control.fatal.changed().await.is_err() {
            // The control plane is being shut down.
            std::future::pending::<()>().await;
        }
    }
}
