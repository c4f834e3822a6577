//! Runs openraft, and restarts it when needed: for a recovery, to switch to a newer history, or when its files are usable again.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use causeway_proto::id::NodeId;
use causeway_rpc::wire::peer::History;
use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::Fatal;
use openraft::type_config::TypeConfigExt as _;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{RaftMetrics, ServerState};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use super::checkpoint::Checkpoint;
use super::history::Branch;
use super::log::DiskLog;
use super::network::Network;
use super::outage::{Outage, Remedy};
use super::reversion::Reversion;
use super::snapshot::{SnapshotContent, SnapshotStore};
use super::state_machine::{Replica, StateMachine};
use super::storage::{LastState, Opened, Storage};
use super::types::{self, TypeConfig};
use super::{LogError, NotDone, OpenError, Raft};
use crate::base::config::RaftProfile;
use crate::base::epoch::EpochCounter;
use crate::base::level::TooNew;
use crate::presence::Table;

/// Interval between attempts to reopen the log after a failure.
const REOPEN_INTERVAL: Duration = Duration::from_secs(3);
/// Damaged files that have not changed are tried again after this many intervals.
const DAMAGED_INTERVALS: usize = 100;

pub(crate) struct Instance {
    /// `None` if Raft could not start with the process.
    started: Option<(Raft, SnapshotStore)>,
    pub(super) watched: WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>,
    pub(super) log: DiskLog,
    pub(super) history: History,
    pub(super) reversion: Reversion,
    /// Whether Raft's main task has ended. Its metrics cannot show this reliably, because a panic leaves them unchanged.
    ended: AtomicBool,
    /// Why this instance was stopped, while no successor is running yet.
    replaced_because: Mutex<Option<Outage>>,
}

impl Instance {
    /// Creates a placeholder for a Raft instance that could not start. It reports the members of `checkpoint`, and refuses every
    /// call.
    fn offline(own: NodeId, checkpoint: &Checkpoint, outage: Outage) -> Self {
        let mut metrics = RaftMetrics::new_initial(own.0);
        metrics.last_applied = checkpoint.meta.last_log_id;
        metrics.membership_config = Arc::new(checkpoint.meta.last_membership.clone());
        Self {
            started: None,
            watched: TypeConfig::watch_channel(metrics).1,
            log: DiskLog::default(),
            history: checkpoint.history.clone(),
            reversion: Reversion::default(),
            ended: AtomicBool::new(true),
            replaced_because: Mutex::new(Some(outage)),
        }
    }

    fn started(&self) -> Result<&(Raft, SnapshotStore), NotDone> {
        self.started.as_ref().ok_or_else(|| NotDone::Stopped(self.stopped_because().unwrap_or_default()))
    }

    pub(super) fn raft(&self) -> Result<&Raft, NotDone> {
        Ok(&self.started()?.0)
    }

    pub(super) fn snapshots(&self) -> Result<&SnapshotStore, NotDone> {
        Ok(&self.started()?.1)
    }

    /// A copy of Raft's metrics. They are cloned at once, because holding the guard would block Raft.
    pub(super) fn metrics(&self) -> RaftMetrics<TypeConfig> {
        let mut metrics = self.watched.borrow_watched().clone();
        if self.has_ended() {
            metrics.state = ServerState::Shutdown;
            metrics.running_state = metrics.running_state.and(Err(Fatal::Panicked));
        }
        metrics
    }

    pub(super) fn is_damaged(&self) -> bool {
        self.outage().is_some_and(|outage| matches!(outage.remedy, Remedy::DiscardLog | Remedy::Rejoin))
    }

    pub(super) fn has_ended(&self) -> bool {
        self.ended.load(Ordering::Relaxed)
    }

    /// Why Raft does not run, if it does not.
    pub(super) fn stopped_because(&self) -> Option<String> {
        self.outage().map(|outage| outage.reason)
    }

    pub(super) fn outage(&self) -> Option<Outage> {
        let failure = || match self.watched.borrow_watched().running_state.clone() {
            Err(Fatal::Panicked) => Some("its task panicked".to_owned()),
            // openraft puts the entry's ID and the error's type before the cause.
            Err(fatal) => fatal.to_string().rsplit("::Error: ").next().map(str::to_owned),
            Ok(()) => self.has_ended().then(|| "its task panicked".to_owned()),
        };
        self.replaced_because.lock().clone().or_else(|| failure().map(Outage::new))
    }

    /// Whether the node has applied the recovery that began its history. Until then its log names voters and a leader that no longer count.
    pub(super) fn is_in_history(&self) -> bool {
        self.history.is_reached(self.watched.borrow_watched().last_applied)
    }

    async fn stop(&self, because: Outage) {
        *self.replaced_because.lock() = Some(because);
        self.ended.store(true, Ordering::Relaxed);
        if let Ok(raft) = self.raft()
            && let Err(error) = raft.try_shutdown().await
        {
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
    pub(super) epoch: Mutex<EpochCounter>,
}

impl Launcher {
    /// Starts the first Raft instance. If Raft cannot start, returns a placeholder with the last readable state. Fails only if a
    /// newer release wrote the files.
    ///
    /// A node that `has_seeds` and starts without a log looks for a fleet, instead of rebuilding its own.
    pub(super) async fn launch_first(&self, has_seeds: bool) -> Result<Arc<Instance>, OpenError> {
        let launch = async {
            self.store_epoch()?;
            if !has_seeds {
                self.storage.rebuild_if_alone(self.own).await?;
            }
            self.launch(None).await
        };
        let outage = match launch.await {
            Ok(instance) => return Ok(instance),
            Err(error) => self.storage.diagnose(self.own, &error),
        };
        self.storage.refuse_newer()?;
        let checkpoint = self.storage.salvage(self.own).await;
        TooNew::check(checkpoint.fleet.level()).map_err(|error| OpenError::Raft(error.to_string()))?;
        tracing::error!("starting without Raft: this node {outage}");
        let instance = Instance::offline(self.own, &checkpoint, outage);
        let Checkpoint { meta, fleet, history } = checkpoint;
        self.machine.replace(SnapshotContent { meta, fleet, table: Table::default() }.into(), &history);
        Ok(Arc::new(instance))
    }

    /// Stores the epoch. It must be durable before it enters the log, or a later process that reuses it would be mistaken for a
    /// clone.
    fn store_epoch(&self) -> Result<(), LogError> {
        self.epoch.lock().ensure_stored().map_err(self.storage.failed())
    }

    /// Starts a Raft instance. On a restart, `rebuilt_at` is the log index that the new instance must reach before its state
    /// replaces the one that the node has been using.
    #[inline(never)]
    fn launch(&self, rebuilt_at: Option<u64>) -> BoxFuture<'_, Result<Arc<Instance>, OpenError>> {
        Box::pin(async move {
            let Opened { log, snapshots, history } = self.storage.open(self.own).await?;
            // A log that was restored from a backup may never reach `rebuilt_at`, so cap it at the log's end.
            let rebuilt_at = rebuilt_at.map(|index| log.last().map_or(index, |last| last.index.min(index)));
            let replica = Replica::new(self.machine.clone(), snapshots.clone(), history.clone(), rebuilt_at);
            let mut settings = types::settings(self.profile).map_err(|error| OpenError::Raft(error.to_string()))?;
            // Voters of the old membership must not elect each other in the new history.
            Arc::make_mut(&mut settings).enable_elect = history.id.is_none_or(|id| id.origin == self.own.0);
            let network = self.network.in_history(&history, &settings);
            let raft = Raft::new(self.own.0, settings, network, log.clone(), replica).await.map_err(|error| {
                log.close();
                OpenError::Raft(error.to_string())
            })?;
            Ok(Arc::new(Instance {
                watched: raft.metrics(),
                started: Some((raft, snapshots)),
                log,
                history,
                reversion: Reversion::default(),
                ended: AtomicBool::new(false),
                replaced_because: Mutex::default(),
            }))
        })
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

    /// The newest history that this node has seen, if it lists this node among its lost voters.
    pub(super) fn given_up_by(&self) -> Option<History> {
        let newest = self.newest_seen.lock();
        (newest.has_lost(self.launcher.own) && newest.id() > self.instance().history.id()).then(|| newest.clone())
    }

    /// Keeps Raft stopped while a recovery has removed this node, until the node sees a newer history that includes it, or runs a
    /// recovery itself.
    async fn stand_down(&self, instance: &Instance) {
        let mut stored = None;
        while let Some(recovery) = self.given_up_by().filter(|_| !self.recovering.load(Ordering::Relaxed)) {
            if !instance.is_damaged() {
                *instance.replaced_because.lock() =
                    Some(Outage { reason: "a recovery gave it up".to_owned(), remedy: Remedy::EndSplit });
            }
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

    /// Requests a recovery that removes the `lost` voters. The request is on disk when this returns.
    pub(super) fn recover(&self, lost: Vec<u64>) -> std::io::Result<()> {
        let (instance, state) = (self.instance(), self.machine().read(LastState::of));
        if instance.started.is_none() {
            self.launcher.storage.check().map_err(std::io::Error::other)?;
        }
        let (generation, has_forked) = (self.newest_seen().id().0, instance.reversion.leader().is_some());
        self.launcher.storage.request_recovery(&instance.history, &state, lost, generation, has_forked)?;
        self.recovering.store(true, Ordering::Relaxed);
        self.restart.notify_one();
        Ok(())
    }

    pub(super) async fn run(self: Arc<Self>, cancel: CancellationToken) {
        while cancel.run_until_cancelled(self.await_reason_to_restart()).await.is_some() {
            let instance = self.instance();
            let failure = instance.outage();
            instance.stop(failure.unwrap_or_else(|| Outage::new("it is switching to a recovered log"))).await;
            if cancel.run_until_cancelled(self.stand_down(&instance)).await.is_none() {
                return;
            }
            let mut rebuilt_at = self.machine().read(|state| state.last_applied.map_or(0, |id| id.index));
            while let Err(error) = self.restart(&mut rebuilt_at).await {
                tracing::debug!(%error, "failed to restart Raft; retrying");
                *instance.replaced_because.lock() = Some(self.launcher.storage.diagnose(self.launcher.own, &error));
                if cancel.run_until_cancelled(self.await_repair(&instance)).await.is_none() {
                    return;
                }
            }
        }
        self.instance().stop(Outage::new("the node is shutting down")).await;
    }

    /// Rewrites the checkpoint whenever Raft applies a change of the fleet.
    pub(super) async fn keep_checkpoint_current(self: Arc<Self>, cancel: CancellationToken) {
        let mut written = Checkpoint::default();
        let mut changes = self.machine().subscribe();
        changes.mark_changed();
        while let Some(Ok(())) = cancel.run_until_cancelled(changes.changed()).await {
            let history = self.instance().history.clone();
            let is_in_history = changes.borrow().history == Some(history.id());
            let current = self.machine().read(|state| Checkpoint::of(state, &history));
            if !is_in_history || current.fleet.fleet_id.is_empty() || !current.differs_from(&written) {
                continue;
            }
            let dir = self.launcher.storage.checkpoint_dir();
            match crate::base::platform::blocking(move || dir.write(&current).map(|()| current)).await.flatten() {
                Ok(current) => written = current,
                Err(error) => {
                    tracing::debug!(%error, "failed to store the checkpoint; retrying");
                    cancel.run_until_cancelled(tokio::time::sleep(REOPEN_INTERVAL)).await;
                    changes.mark_changed();
                }
            }
        }
    }

    async fn await_reason_to_restart(&self) {
        let instance = self.instance();
        let failed = async {
            if instance.started.is_none() {
                return self.await_repair(&instance).await;
            }
            self.follow(&instance).await;
            instance.ended.store(true, Ordering::Relaxed);
            tracing::error!(reason = instance.stopped_because(), "Raft has stopped on this node, which keeps relaying");
            // Only a storage error leads to a restart. Raft reports `Stopped` instead if it notices that the state machine has
            // exited before the storage error arrives.
            if !matches!(instance.metrics().running_state, Err(Fatal::StorageError(_) | Fatal::Stopped)) {
                return std::future::pending().await;
            }
            self.await_repair(&instance).await;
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

    /// Waits until another attempt to start Raft may succeed.
    async fn await_repair(&self, instance: &Instance) {
        let storage = &self.launcher.storage;
        let (failed_with, mut previous) = (storage.stamp(), storage.stamp());
        for intervals in 1.. {
            tokio::time::sleep(REOPEN_INTERVAL).await;
            // Files that are still being copied or deleted are left alone.
            let is_quiet = std::mem::replace(&mut previous, storage.stamp()) == previous;
            let may_open = !instance.is_damaged()
                || self.can_discard_log(instance)
                || (is_quiet && (previous != failed_with || intervals >= DAMAGED_INTERVALS));
            if may_open && storage.check_space().is_ok() {
                return;
            }
        }
    }

    /// Whether a damaged log may be discarded, because a newer recovery has made its votes irrelevant. False if the node has no
    /// applied state, since its own history is then unknown.
    fn can_discard_log(&self, instance: &Instance) -> bool {
        let newest = self.newest_seen();
        instance.is_damaged()
            && newest.id() > instance.history.id()
            && !newest.has_lost(self.launcher.own)
            && self.machine().read(|state| state.last_applied.is_some())
    }

    /// Whether this node votes in a fleet that has, or once had, other nodes.
    fn votes_among_others(&self, instance: &Instance) -> bool {
        let (own, metrics) = (self.launcher.own.0, instance.watched.clone());
        let has_evicted = || !instance.history.lost.is_empty() || self.machine().read(|state| !state.fleet.evicted.is_empty());
        let membership = Arc::clone(&metrics.borrow_watched().membership_config);
        membership.voter_ids().any(|voter| voter == own) && (membership.nodes().any(|(node, _)| *node != own) || has_evicted())
    }

    /// Acts on Raft's progress until its main task ends.
    async fn follow(&self, instance: &Instance) {
        let mut metrics = instance.watched.clone();
        let mut is_marked = false;
        loop {
            // Enabling elections makes Raft publish its metrics, so repeating it would keep this loop spinning.
            if let Ok(raft) = instance.raft()
                && !raft.runtime_config().is_elect_enabled()
                && instance.is_in_history()
            {
                raft.runtime_config().elect(true);
            }
            is_marked = is_marked || (self.votes_among_others(instance) && self.launcher.storage.mark_voter().is_ok());
            if metrics.changed().await.is_err() {
                return;
            }
        }
    }

    async fn restart(&self, rebuilt_at: &mut u64) -> Result<(), OpenError> {
        let (storage, newest) = (&self.launcher.storage, self.newest_seen());
        self.launcher.store_epoch()?;
        storage.rebuild_if_alone(self.launcher.own).await?;
        let discards = self.can_discard_log(&self.instance());
        if discards {
            storage.discard_for(&newest)?;
        }
        if discards
            || (!newest.has_lost(self.launcher.own) && storage.adopt(&newest, &self.machine().read(LastState::of)).await?)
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
