//! Installs a node's files, starts, reloads or stops it, and waits until it serves.

pub(crate) mod access;
pub(crate) mod detached;
pub(crate) mod eviction;
pub(crate) mod foreground;
pub mod leash;
pub(crate) mod process;
pub(crate) mod programs;
pub(crate) mod service;
pub(crate) mod sockets;
pub(crate) mod supervisor;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use causeway_proto::id::NodeId;
use causeway_rpc::reason::Reason;
use causeway_rpc::v1;
use tokio::time::Instant;

use self::detached::Detached;
use self::foreground::Foreground;
use self::process::POLL_INTERVAL;
use self::service::Service;
use super::plan::Plan;
use crate::base::failure::Failure;
use crate::base::poll::{Polled, poll_send};
use crate::client::api::Operator;
use crate::client::connection::{DEFAULT_SOCKET, DEFAULT_TIMEOUT, Target, open};
use crate::operate::{drain, restart};

/// The drain reason that other operators see while the node restarts.
const DRAIN_REASON: &str = "its configuration has changed";

/// A node on this machine.
pub(crate) struct Host {
    pub(crate) runner: Runner,
    /// Its operator socket.
    pub(crate) socket: PathBuf,
}

/// The mechanism that keeps the node running.
pub(crate) enum Runner {
    /// The machine's service.
    System(Service),
    /// A background supervisor, started as `causeway` with these arguments. Any earlier supervisor must be stopped first.
    Supervisor(Detached, Vec<OsString>),
    /// This process runs the node as its child.
    Foreground(Foreground),
}

/// Why a node does not serve.
pub(crate) enum StartError {
    Exited,
    TimedOut,
    /// Another command started a supervisor for the node first.
    Displaced,
    /// The machine's service has failed to start.
    Service(anyhow::Error),
    Other(anyhow::Error),
}

impl From<anyhow::Error> for StartError {
    fn from(error: anyhow::Error) -> Self {
        Self::Other(error)
    }
}

impl Host {
    pub(crate) fn system(service: Service) -> Self {
        Self { runner: Runner::System(service), socket: DEFAULT_SOCKET.into() }
    }

    /// Applies `plan`, calls `on_written`, and waits until the node serves with the new files.
    ///
    /// A running service reloads them, and restarts only if it must.
    pub(crate) async fn install(&mut self, plan: &Plan, wait: Duration, on_written: impl FnOnce()) -> Result<(), StartError> {
        plan.apply()?;
        on_written();
        if matches!(self.runner, Runner::System(_)) && self.runs().await {
            let deadline = Instant::now() + wait;
            self.wait_serving(wait).await?;
            if reload(&self.socket).await?.problems.is_empty() {
                return Ok(());
            }
            prepare_restart(&self.socket, deadline).await?;
        }
        self.restart(wait).await
    }

    /// Starts or restarts the node, and waits until it serves.
    pub(crate) async fn restart(&mut self, wait: Duration) -> Result<(), StartError> {
        match &mut self.runner {
            Runner::System(service) => service.restart().await.map_err(StartError::Service)?,
            Runner::Supervisor(node, arguments) => {
                let own = node.spawn_supervisor(&programs::causeway()?, arguments)?;
                let node = &*node;
                let served =
                    wait_ready(wait, || async { if own.is_alive() { Ok(node.ready()?) } else { Err(StartError::Exited) } }).await;
                if node.supervisor().is_some_and(|running| running != own) {
                    return Err(StartError::Displaced);
                }
                return served.map(drop);
            }
            Runner::Foreground(node) => node.restart().await?,
        }
        self.wait_serving(wait).await
    }

    pub(crate) async fn stop(&mut self) -> anyhow::Result<()> {
        match &mut self.runner {
            Runner::System(service) => service.stop().await,
            Runner::Supervisor(node, _) => node.stop().await,
            Runner::Foreground(node) => node.stop().await,
        }
    }

    /// Whether the node runs, or is about to.
    pub(crate) async fn runs(&self) -> bool {
        match &self.runner {
            Runner::System(service) => service.runs().await,
            Runner::Supervisor(node, _) => node.supervisor().is_some(),
            Runner::Foreground(node) => node.runs(),
        }
    }

    /// A connection to the node, if it serves.
    pub(crate) async fn operator(&self) -> Option<Operator> {
        let mut operator = connect(&self.socket).await.ok()?;
        // The operator socket opens before the other listeners. This call succeeds only once those are open too.
        operator.drain_status("").await.ok()?;
        Some(operator)
    }

    async fn wait_serving(&self, wait: Duration) -> Result<(), StartError> {
        wait_ready(wait, || async {
            let runs = self.runs().await;
            let serves = self.operator().await.is_some();
            if serves || runs { Ok(serves.then_some(())) } else { Err(StartError::Exited) }
        })
        .await
    }
}

/// Waits for the maintenance lease, and drains the node if its clients have another one to go to.
pub(crate) async fn prepare_restart(socket: &Path, deadline: Instant) -> anyhow::Result<()> {
    let mut operator = connect(socket).await?;
    let status = operator.node_status().await.map_err(Failure::from)?;
    if !status.fleet_id.is_empty() {
        let node = status.node.unwrap_or_default();
        node.check_release()?;
        drain::end_abandoned(&mut operator).await;
        restart::prepare(&mut operator, &node.name, NodeId(node.node_id), Reason::Maintenance(DRAIN_REASON).into(), deadline)
            .await?;
    }
    Ok(())
}

/// Calls `probe` until it returns a value or fails.
pub(crate) async fn wait_ready<T, F>(wait: Duration, probe: impl Fn() -> F) -> Result<T, StartError>
where
    F: Future<Output = Result<Option<T>, StartError>>,
{
    let started = Instant::now();
    poll_send(POLL_INTERVAL, || async {
        Ok(probe().await?.map_or_else(|| Polled::pending_for(started, wait, Err(StartError::TimedOut)), Polled::Done))
    })
    .await
}

/// Makes a node read its files again. It compares values, so a change of formatting never needs a restart.
pub(crate) async fn reload(socket: &Path) -> anyhow::Result<v1::ReloadOutcome> {
    let outcome = connect(socket).await?.reload_configuration(v1::ReloadConfigurationRequest::default()).await;
    Ok(outcome.map_err(Failure::from)?.into_inner())
}

pub(crate) async fn connect(socket: &Path) -> Result<Operator, Failure> {
    open(&Target::Socket(socket.to_owned()), DEFAULT_TIMEOUT).await
}
