//! One run of openraft, and the task that replaces it: for a recovery, for a newer history, or when a full disk has space again.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use causeway_proto::id::NodeId;
use causeway_rpc::wire::peer::History;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::Fatal;
use openraft::{RaftMetrics, ServerState};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use super::history::Branch;
use super::log::DiskLog;
use super::network::Network;
use super::reversion::Reversion;
use super::snapshot::SnapshotStore;
use super::state_machine::{Replica, StateMachine};
use super::storage::{LastState, Opened, Storage};
use super::types::{self, TypeConfig};
use super::{OpenError, Raft};
use crate::config::RaftProfile;

/// Between attempts to reopen the log after a failure.
const REOPEN_INTERVAL: Duration = Duration::from_secs(3);

pub(crate) struct Instance {
    pub(super) raft: Raft,
    pub(super) log: DiskLog,
    pub(super) snapshots: SnapshotStore,
    pub(super) history: History,
    pub(super) reversion: Reversion,
    /// Raft's main task has ended. A panic leaves its metrics as they were, so they cannot be relied on for that.
    ended: AtomicBool,
    /// Why no successor runs yet.
    replaced_because: Mutex<Option<String>>,
}

impl Instance {
    /// Cloned out at once: holding the guard would block Raft.
    pub(super) fn metrics(&self) -> RaftMetrics<TypeConfig> {
        let mut metrics = self.raft.metrics().borrow_watched().clone();
        if self.has_ended() {
            metrics.state = ServerState::Shutdown;
            metrics.running_state = metrics.running_state.and(Err(Fatal::Panicked));
        }
        metrics
    }

    pub(super) fn has_ended(&self) -> bool {
        self.ended.load(Ordering::Relaxed)
    }

    /// Why Raft does not run, if it does not.
    pub(super) fn stopped_because(&self) -> Option<String> {
        let failure = || match self.raft.metrics().borrow_watched().running_state.clone() {
            Err(Fatal::Panicked) => Some("its task panicked".to_owned()),
            Err(fatal) => Some(fatal.to_string()),
            Ok(()) => self.has_ended().then(|| "its task panicked".to_owned()),
        };
        self.replaced_because.lock().clone().or_else(failure)
    }

    /// Whether the node has applied the recovery that began its history. Until then its log names voters and a leader that no longer count.
    pub(super) fn is_in_history(&self) -> bool {
        self.history.is_reached(self.raft.metrics().borrow_watched().last_applied)
    }

    async fn stop(&self, because: String) {
        *self.replaced_because.lock() = Some(because);
        self.ended.store(true, Ordering::Relaxed);
        if let Err(error) = self.raft.shutdown().await {
            tracing::debug!(%error, "Raft did not shut down cleanly");
        }
        self.log.close();
    }
}

/// Everything that outlives an [`Instance`].
pub(super) struct Launcher {
    pub(super) own: NodeId,
    pub(super) storage: Storage,
    pub(super) profile: RaftProfile,
    pub(super) network: Network,
    pub(super) machine: StateMachine,
}

impl Launcher {
    /// `rebuilt_at`: for any run but the first, the index from which its state replaces the one that the node has been using.
    pub(super) async fn launch(&self, rebuilt_at: Option<u64>) -> Result<Arc<Instance>, OpenError> {
        let Opened { log, snapshots, history } = self.storage.open(self.own).await?;
        let replica = Replica::new(self.machine.clone(), snapshots.clone(), history.clone(), rebuilt_at);
        let mut settings = types::settings(self.profile).map_err(|error| OpenError::Raft(error.to_string()))?;
        // Voters of the old membership must not elect each other in the new history.
        Arc::make_mut(&mut settings).enable_elect = history.id.is_none_or(|id| id.origin == self.own.0);
        let network = self.network.in_history(&history, Duration::from_millis(settings.heartbeat_interval));
        let raft = Raft::new(self.own.0, settings, network, log.clone(), replica).await.map_err(|error| {
            log.close();
            OpenError::Raft(error.to_string())
        })?;
        Ok(Arc::new(Instance {
            raft,
            log,
            snapshots,
            history,
            reversion: Reversion::default(),
            ended: AtomicBool::new(false),
            replaced_because: Mutex::default(),
        }))
    }
}

/// The running instance, and the requests to replace it.
pub(super) struct Supervisor {
    launcher: Launcher,
    pub(super) current: watch::Sender<Arc<Instance>>,
    newest_seen: Mutex<History>,
    restart: Notify,
    /// A recovery was requested and has not begun yet.
    recovering: AtomicBool,
}

impl Supervisor {
    pub(super) fn new(launcher: Launcher, first: Arc<Instance>) -> Self {
        let (current, newest_seen) = (watch::Sender::new(first), Mutex::new(launcher.storage.given_up_by().unwrap_or_default()));
        Self { launcher, current, newest_seen, restart: Notify::new(), recovering: AtomicBool::new(false) }
    }

    pub(super) fn instance(&self) -> Arc<Instance> {
        Arc::clone(&self.current.borrow())
    }

    pub(super) const fn machine(&self) -> &StateMachine {
        &self.launcher.machine
    }

    /// Adopts `history` if it is newer than any seen so far.
    pub(super) fn meet(&self, history: &History) {
        let mut newest = self.newest_seen.lock();
        if history.id() > newest.id().max(self.instance().history.id()) {
            newest.clone_from(history);
            self.restart.notify_one();
        }
    }

    pub(super) fn newest_seen(&self) -> History {
        self.newest_seen.lock().clone()
    }

    /// The newest history that this node has met, if that has lost it.
    pub(super) fn given_up_by(&self) -> Option<History> {
        let newest = self.newest_seen.lock();
        (newest.has_lost(self.launcher.own) && newest.id() > self.instance().history.id()).then(|| newest.clone())
    }

    /// Keeps Raft stopped while this node is given up, until it meets a history that includes it or begins one.
    async fn stand_down(&self, instance: &Instance) {
        let mut stored = None;
        while let Some(recovery) = self.given_up_by().filter(|_| !self.recovering.load(Ordering::Relaxed)) {
            *instance.replaced_because.lock() = Some("a recovery gave it up".to_owned());
            let id = recovery.id();
            if stored != Some(id) && self.launcher.storage.mark_given_up(recovery).is_ok() {
                tracing::error!(origin = %NodeId(id.1), "a recovery gave up this node, which keeps relaying; see `causeway cluster status`");
                stored = Some(id);
            }
            drop(tokio::time::timeout(REOPEN_INTERVAL, self.restart.notified()).await);
        }
    }

    /// Whether the running instance is about to be replaced by one of another history.
    pub(super) fn is_changing_history(&self) -> bool {
        self.recovering.load(Ordering::Relaxed) || self.newest_seen.lock().id() > self.instance().history.id()
    }

    /// The request is on disk when this returns.
    pub(super) fn recover(&self, lost: Vec<u64>) -> std::io::Result<()> {
        let (instance, state) = (self.instance(), self.machine().read(LastState::of));
        let (generation, has_forked) = (self.newest_seen().id().0, instance.reversion.leader().is_some());
        self.launcher.storage.request_recovery(&instance.history, &state, lost, generation, has_forked)?;
        self.recovering.store(true, Ordering::Relaxed);
        self.restart.notify_one();
        Ok(())
    }

    pub(super) async fn run(self: Arc<Self>, cancel: CancellationToken) {
        while cancel.run_until_cancelled(self.await_reason_to_restart()).await.is_some() {
            let instance = self.instance();
            let failure = instance.stopped_because();
            instance.stop(failure.unwrap_or_else(|| "it is switching to a recovered log".to_owned())).await;
            if cancel.run_until_cancelled(self.stand_down(&instance)).await.is_none() {
                return;
            }
            let mut rebuilt_at = self.machine().read(|state| state.last_applied.map_or(0, |id| id.index));
            while let Err(error) = self.restart(&mut rebuilt_at).await {
                tracing::debug!(%error, "failed to restart Raft; retrying");
                *instance.replaced_because.lock() = Some(error.to_string());
                if cancel.run_until_cancelled(tokio::time::sleep(REOPEN_INTERVAL)).await.is_none() {
                    return;
                }
            }
        }
        self.instance().stop("the node is shutting down".to_owned()).await;
    }

    async fn await_reason_to_restart(&self) {
        let instance = self.instance();
        let failed = async {
            self.follow(&instance).await;
            instance.ended.store(true, Ordering::Relaxed);
            tracing::error!(reason = instance.stopped_because(), "Raft has stopped on this node, which keeps relaying");
            if !matches!(instance.metrics().running_state, Err(Fatal::StorageError(_))) {
                return std::future::pending().await;
            }
            loop {
                tokio::time::sleep(REOPEN_INTERVAL).await;
                if self.launcher.storage.has_space() {
                    return;
                }
            }
        };
        let requested = async {
            while !self.is_changing_history() {
                self.restart.notified().await;
            }
        };
        tokio::select! {
            () = failed => {}
            () = requested => {}
        }
    }

    /// Whether this node votes in a fleet that has, or once had, other nodes.
    fn votes_among_others(&self, instance: &Instance) -> bool {
        let (own, metrics) = (self.launcher.own.0, instance.raft.metrics());
        let has_evicted = || !instance.history.lost.is_empty() || self.machine().read(|state| !state.fleet.evicted.is_empty());
        let membership = Arc::clone(&metrics.borrow_watched().membership_config);
        membership.voter_ids().any(|voter| voter == own) && (membership.nodes().any(|(node, _)| *node != own) || has_evicted())
    }

    /// Acts on Raft's progress until its main task ends.
    async fn follow(&self, instance: &Instance) {
        let mut metrics = instance.raft.metrics();
        let mut is_marked = false;
        loop {
            if instance.is_in_history() {
                instance.raft.runtime_config().elect(true);
            }
            is_marked = is_marked || (self.votes_among_others(instance) && self.launcher.storage.mark_voter().is_ok());
            if metrics.changed().await.is_err() {
                return;
            }
        }
    }

    async fn restart(&self, rebuilt_at: &mut u64) -> Result<(), OpenError> {
        let newest = self.newest_seen();
        if !newest.has_lost(self.launcher.own)
            && self.launcher.storage.adopt(&newest, &self.machine().read(LastState::of)).await?
        {
            tracing::warn!(
                origin = %NodeId(newest.id().1),
                "the fleet was recovered from a log that lacks some of this node's entries; discarding them and rebuilding the state"
            );
            *rebuilt_at = newest.entries().last().map_or(0, |entry| entry.log_id.index);
        }
        let instance = self.launcher.launch(Some(*rebuilt_at)).await?;
        tracing::info!(generation = instance.history.id().0, "restarted Raft");
        self.current.send_replace(instance);
        self.recovering.store(false, Ordering::Relaxed);
        Ok(())
    }
}
