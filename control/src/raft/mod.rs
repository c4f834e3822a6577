//! The fleet's Raft group: openraft, with this crate's log storage, state machine and network.

mod checkpoint;
mod codec;
mod first_rules;
pub(crate) mod fleet_state;
mod group;
pub(crate) mod history;
mod instance;
mod log;
pub(crate) mod map_settings;
pub(crate) mod map_state;
mod members;
mod network;
mod outage;
pub(crate) mod policy_state;
mod reversion;
mod service;
mod snapshot;
mod snapshot_due;
pub(crate) mod state_machine;
mod storage;
pub(crate) mod types;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use causeway_proto::id::NodeId;
use causeway_proto::presence::{ClaimKind, KeySpace};
use causeway_proto::time::whole_ms;
use causeway_rpc::v1;
use causeway_rpc::wire::peer::{self, History};
use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{ClientWriteError, ForwardToLeader, InitializeError, LinearizableReadError, RaftError};
use openraft::metrics::WaitError;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{Instant as _, RaftMetrics, ReadPolicy, ServerState};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub(crate) use group::Group;
pub(crate) use log::LogError;
pub(crate) use outage::IF_NO_LOG_IS_LEFT;
pub(crate) use snapshot::SnapshotError;
pub(crate) use storage::Storage;

use crate::base::config::RaftProfile;
use crate::base::epoch::EpochCounter;
use crate::base::peers::PeerChannels;
use crate::base::refusals::CallsRefused;
use crate::base::task::spawn;
use crate::presence::PresenceView;
use history::Branch;
use instance::{Instance, Launcher, Supervisor};
use network::Network;
use service::{IsNewest, RaftService};
use snapshot_due::SnapshotDue;
use state_machine::{Replica, StateMachine};
use types::{Command, Reply, TypeConfig};

pub(crate) type Raft = openraft::Raft<TypeConfig, Replica>;

/// A snapshot is due when the log after the last snapshot exceeds this, or that snapshot's size if it is larger.
///
/// Only payloads count. A single login or logout has a payload of about 100 bytes, and its entry takes three times that in
/// memory.
const SNAPSHOT_LOG_BYTES_MIN: u64 = 2 << 20;
/// Interval between checks of the log's size.
const SNAPSHOT_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How often an idle log is synced.
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A proposal that is not committed within this time has an unknown outcome.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Why the group cannot be opened. Names the file.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The log cannot be opened.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The snapshot cannot be opened.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// openraft rejects its settings or the stored state.
    #[error("cannot start Raft: {0}")]
    Raft(String),
}

/// Why a proposal or a consistent read was not answered.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NotDone {
    /// The request must go to this leader. `None` if no leader is known at the moment.
    #[error("this node is not the leader")]
    Forward(Option<NodeId>),
    /// The proposal was not committed in time, but may still be committed later.
    #[error("no quorum answered in time")]
    TimedOut,
    /// Raft has stopped on this node.
    #[error("Raft is not running on this node: {0}")]
    Stopped(String),
    /// The fleet is not ready for the proposal, for the given reason.
    #[error("{0}")]
    NotYet(String),
}

/// A handle to the Raft group on this node.
#[derive(Clone)]
pub(crate) struct Consensus {
    supervisor: Arc<Supervisor>,
}

impl std::fmt::Debug for Consensus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Consensus").finish_non_exhaustive()
    }
}

impl Consensus {
    /// Opens log and snapshot, restores the state and takes part in elections from then on. If the files are unusable, the node works
    /// with the last state that it can read, and starts Raft once they are repaired.
    ///
    /// # Errors
    /// [`OpenError`], if a newer release wrote the files.
    #[expect(clippy::too_many_arguments, reason = "called once, where everything is wired")]
    pub(crate) async fn open(
        storage: Storage,
        epoch: EpochCounter,
        has_seeds: bool,
        own: NodeId,
        sender: v1::RaftSender,
        profile: RaftProfile,
        view: Arc<PresenceView>,
        peers: PeerChannels,
        tracker: &TaskTracker,
        cancel: &CancellationToken,
    ) -> Result<Self, OpenError> {
        let network = Network::new(own, sender, peers, tracker.clone(), cancel.clone());
        let launcher = Launcher { own, storage, profile, network, machine: StateMachine::new(view), epoch: epoch.into() };
        let first = launcher.launch_first(has_seeds).await?;
        let consensus = Self { supervisor: Arc::new(Supervisor::new(launcher, first)) };
        spawn(tracker, Arc::clone(&consensus.supervisor).run(cancel.clone()));
        spawn(tracker, consensus.clone().take_snapshots(SNAPSHOT_LOG_BYTES_MIN, SNAPSHOT_CHECK_INTERVAL, cancel.clone()));
        spawn(tracker, consensus.clone().check_disk(cancel.clone()));
        spawn(tracker, Arc::clone(&consensus.supervisor).keep_checkpoint_current(cancel.clone()));
        Ok(consensus)
    }

    async fn check_disk(self, cancel: CancellationToken) {
        while cancel.run_until_cancelled(tokio::time::sleep(DISK_CHECK_INTERVAL)).await.is_some() {
            self.instance().log.check_disk();
        }
    }

    /// Whether a sync of this node's log has stalled. Entries may still be applied here, once other voters have committed them.
    pub(crate) fn is_disk_stalled(&self) -> bool {
        self.instance().log.syncs.is_stalled()
    }

    /// Answers peers' Raft calls.
    pub(crate) fn service(&self, refused: CallsRefused, is_newest: IsNewest, cancel: CancellationToken) -> RaftService {
        RaftService::new(self.clone(), refused, is_newest, cancel)
    }

    /// The replicated state.
    pub(crate) fn machine(&self) -> &StateMachine {
        self.supervisor.machine()
    }

    fn instance(&self) -> Arc<Instance> {
        self.supervisor.instance()
    }

    fn raft(&self) -> Result<Raft, NotDone> {
        self.instance().raft().cloned()
    }

    /// Why Raft does not run and what to do, as the end of a sentence that begins with the node's name.
    pub(crate) fn outage(&self) -> Option<String> {
        self.instance().outage().map(|outage| outage.to_string())
    }

    /// The running Raft instance, unless a change of history makes its view of the leader obsolete.
    fn active(&self) -> Option<Arc<Instance>> {
        Some(self.instance()).filter(|instance| !instance.has_ended() && instance.is_in_history() && !self.is_changing_history())
    }

    /// The Raft handle for a write or a consistent read. Fails if [`Self::active`] returns `None`.
    fn serving(&self) -> Result<Raft, NotDone> {
        let refusal = || self.instance().stopped_because().map_or(NotDone::Forward(None), NotDone::Stopped);
        self.active().ok_or_else(refusal)?.raft().cloned()
    }

    fn metrics(&self) -> RaftMetrics<TypeConfig> {
        self.instance().metrics()
    }

    /// The branch of the log that this node is on.
    pub(crate) fn history(&self) -> History {
        self.instance().history.clone()
    }

    /// Whether the node is about to move to another history.
    pub(crate) fn is_changing_history(&self) -> bool {
        self.supervisor.is_changing_history()
    }

    /// Leaves the current history if `history` is a newer one of the same fleet. The node adopts it, unless it is among its lost voters.
    pub(crate) fn meet_history(&self, history: &History) {
        if self.machine().read(|state| state.fleet.fleet_id.is_empty() || state.fleet.fleet_id == history.fleet_id) {
            self.supervisor.meet(history);
        }
    }

    /// The newest history that this node has seen, its own included.
    pub(crate) fn newest_history(&self) -> History {
        std::cmp::max_by_key(self.supervisor.newest_seen(), self.history(), Branch::id)
    }

    /// The recovery that removed this node from the fleet, unless a later recovery has overruled it.
    pub(crate) fn given_up_by(&self) -> Option<History> {
        self.supervisor.given_up_by()
    }

    /// Whether Raft has stopped because its files are damaged or missing.
    pub(crate) fn is_damaged(&self) -> bool {
        self.instance().is_damaged()
    }

    /// The leader, if it lacks entries that this node has committed.
    pub(crate) fn leader_behind(&self) -> Option<NodeId> {
        self.instance().reversion.leader()
    }

    /// Begins a history in which this node is the only voter and `lost` are evicted. A crash after this returns does not undo that.
    pub(crate) fn recover(&self, lost: &[NodeId]) -> std::io::Result<()> {
        self.supervisor.recover(lost.iter().map(|node| node.0).collect())
    }

    /// The position of the log and the applied state, for comparison with other nodes.
    pub(crate) fn progress(&self) -> peer::Progress {
        let instance = self.instance();
        let (metrics, in_history) = (instance.metrics(), instance.is_in_history());
        let (applied, (checksum, checksum_since)) = self.machine().read(|state| (state.applied_index(), state.checksum));
        // The state may still belong to the previous run of Raft.
        let is_current = in_history && self.machine().subscribe().borrow().history == Some(instance.history.id());
        // A voter that a recovery removed may have started without Raft. Report its applied index then, because its log still
        // counts if the recovery is undone.
        let without_raft = if self.given_up_by().is_some() && !self.is_damaged() { applied } else { 0 };
        peer::Progress {
            last_log: instance.log.last().map(history::log_id_message),
            committed_index: metrics.local_committed.map_or(without_raft, |id| id.index),
            applied_index: if is_current { applied } else { 0 },
            checksum,
            checksum_since,
            in_history,
            ..peer::Progress::default()
        }
    }

    /// Whether the node is still using the state from a log that it has discarded, while it rebuilds the state from the new one.
    pub(crate) fn is_rebuilding(&self) -> bool {
        let instance = self.instance();
        !instance.is_in_history() && instance.metrics().last_applied != self.machine().read(|state| state.last_applied)
    }

    /// Whether the node knows its fleet, but needs a leader to send it the log.
    pub(crate) fn awaits_log(&self) -> bool {
        let instance = self.instance();
        let is_empty = !instance.has_ended() && instance.metrics().last_log_index.is_none();
        self.is_rebuilding() || (is_empty && self.machine().read(|state| !state.fleet.fleet_id.is_empty()))
    }

    /// The current leader and members.
    pub(crate) fn group(&self) -> Group {
        let instance = self.instance();
        let metrics = instance.metrics();
        let voter_sets: Vec<BTreeSet<NodeId>> = if instance.is_in_history() {
            let sets = metrics.membership_config.membership().get_joint_config();
            sets.iter().map(|voters| voters.iter().copied().map(NodeId).collect()).collect()
        } else {
            vec![BTreeSet::from([NodeId(instance.history.id().1)])]
        };
        let voters: BTreeSet<NodeId> = voter_sets.iter().flatten().copied().collect();
        // A leader that is the only voter is its own quorum, but openraft records that only on a write.
        let alone = voters.len() == 1;
        let quorum_ack_age = metrics.last_quorum_acked.map(|at| if alone { Duration::ZERO } else { at.elapsed() });
        Group {
            leader: self.leader(),
            leads: self.is_leader(),
            term: metrics.current_term,
            voters,
            voter_sets,
            members: metrics.membership_config.nodes().map(|(id, _)| NodeId(*id)).collect(),
            quorum_ack_age,
            stopped: instance.stopped_because(),
        }
    }

    /// State and progress for operators; names and addresses of the members are left empty.
    pub(crate) fn status(&self) -> v1::RaftStatus {
        let metrics = self.metrics();
        let group = self.group();
        let state = match metrics.state {
            _ if group.stopped.is_some() => v1::RaftState::Shutdown,
            _ if group.voters.is_empty() => v1::RaftState::Off,
            ServerState::Leader => v1::RaftState::Leader,
            ServerState::Candidate => v1::RaftState::Candidate,
            ServerState::Follower => v1::RaftState::Follower,
            ServerState::Learner => v1::RaftState::Learner,
            ServerState::Shutdown => v1::RaftState::Shutdown,
        };
        let index = |id: &Option<types::LogId>| id.map_or(0, |id| id.index);
        let member = |id: &NodeId| v1::RaftMember {
            node_id: id.0,
            voter: group.voters.contains(id),
            matched_index: index(&metrics.replication.as_ref().and_then(|replication| *replication.get(&id.0)?)),
            heartbeat_ms: metrics
                .heartbeat
                .as_ref()
                .and_then(|sent| *sent.get(&id.0)?)
                .map_or(0, |at| whole_ms(at.elapsed()).max(1)),
            ..Default::default()
        };
        v1::RaftStatus {
            node_id: metrics.id,
            state: state.word(),
            term: metrics.current_term,
            leader: group.leader.map_or(0, |leader| leader.0),
            last_log_index: metrics.last_log_index.unwrap_or_default(),
            committed_index: index(&metrics.local_committed),
            applied_index: index(&metrics.last_applied),
            snapshot_index: index(&metrics.snapshot),
            purged_index: index(&metrics.purged),
            quorum_ack_ms: group.quorum_ack_age.map_or(0, whole_ms),
            members: group.members.iter().map(member).collect(),
            stopped_because: group.stopped.unwrap_or_default(),
            leader_told: group.leads,
            raft_state: state.into(),
        }
    }

    /// Waits until a leader other than `was` is known, and returns it.
    pub(crate) async fn leader_other_than(&self, was: Option<NodeId>) -> NodeId {
        let mut instances = self.supervisor.current.subscribe();
        loop {
            let changes = instances.borrow_and_update().raft().map(Raft::server_metrics);
            let elected = async {
                let Ok(mut changes) = changes else { return std::future::pending().await };
                loop {
                    let now = changes.borrow_watched().current_leader.map(NodeId);
                    match now.filter(|_| now != was && self.active().is_some()) {
                        Some(leader) => return leader,
                        None if changes.changed().await.is_err() => return std::future::pending().await,
                        None => {}
                    }
                }
            };
            tokio::select! {
                leader = elected => return leader,
                _ = instances.changed() => {}
            }
        }
    }

    /// Transfers leadership to `heir`, if this node is the leader. Returns once a new leader is known.
    #[inline(never)]
    pub(crate) fn hand_over_to(&self, heir: NodeId) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let was = self.leader();
            // If Raft has stopped, there is no leadership to transfer.
            if let Ok(raft) = self.raft()
                && raft.trigger().transfer_leader(heir.0).await.is_ok()
            {
                self.leader_other_than(was).await;
            }
        })
    }

    /// Subscribes to changes of the group, such as elections, until Raft restarts.
    pub(crate) fn happenings(&self) -> Happenings {
        Happenings(self.instance().watched.clone())
    }

    /// The leader, if one is known.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.active()?.watched.borrow_watched().current_leader.map(NodeId)
    }

    /// Whether this node leads.
    pub(crate) fn is_leader(&self) -> bool {
        self.active().is_some_and(|instance| instance.watched.borrow_watched().state == ServerState::Leader)
    }

    /// Makes Raft's main task panic.
    #[cfg(test)]
    pub(crate) async fn panic(&self) {
        let ended: Result<(), _> = self.raft().expect("Raft runs").with_raft_state(|_| panic!("on purpose")).await;
        assert!(ended.is_err());
    }

    /// Whether this node has neither voted nor stored an entry yet. `false` if Raft has stopped.
    pub(crate) async fn is_pristine(&self) -> bool {
        let Ok(raft) = self.raft() else { return false };
        matches!(raft.is_initialized().await, Ok(false))
    }

    /// Initialises the group with `voters`, which must include this node. Returns `false` if the node already had Raft state.
    ///
    /// # Errors
    /// [`NotDone::Stopped`].
    pub(crate) async fn initialize(&self, voters: &BTreeSet<NodeId>) -> Result<bool, NotDone> {
        let members: BTreeSet<u64> = voters.iter().map(|voter| voter.0).collect();
        // The timeout is needed because openraft answers only once the entry is durable, which never happens on a stalled disk.
        let initialized = tokio::time::timeout(PROPOSE_TIMEOUT, self.raft()?.initialize(members)).await;
        match initialized.map_err(|_| NotDone::TimedOut)? {
            Ok(()) => Ok(true),
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(false),
            Err(error) => Err(NotDone::Stopped(error.to_string())),
        }
    }

    /// Proposes a command and waits until it is applied here; only on the leader.
    ///
    /// # Errors
    /// [`NotDone`].
    #[inline(never)]
    pub(crate) fn propose(&self, command: Command) -> BoxFuture<'_, Result<Reply, NotDone>> {
        Box::pin(async move {
            let written = tokio::time::timeout(PROPOSE_TIMEOUT, self.serving()?.client_write(command)).await;
            match written.map_err(|_| NotDone::TimedOut)? {
                Ok(response) => Ok(response.data),
                Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => Err(not_leader(&forward)),
                Err(RaftError::APIError(ClientWriteError::LogEntryDiscarded(_))) => Err(NotDone::TimedOut),
                Err(error) => Err(NotDone::Stopped(error.to_string())),
            }
        })
    }

    /// Waits until every entry in the log is applied on this node. The leader can then validate its next proposal against the
    /// state to which it will be applied.
    ///
    /// # Errors
    /// [`NotDone::TimedOut`] without a quorum; [`NotDone::Stopped`].
    #[inline(never)]
    pub(crate) fn apply_all_appended(&self) -> BoxFuture<'_, Result<(), NotDone>> {
        Box::pin(async move {
            let appended = self.metrics().last_log_index;
            let applied = self.raft()?.wait(Some(PROPOSE_TIMEOUT)).applied_index_at_least(appended, "a change is checked").await;
            applied.map(drop).map_err(|error| wait_failed(&error, NotDone::TimedOut))
        })
    }

    /// Returns once everything committed before the call is applied here; only on the leader, by a quorum round trip.
    ///
    /// # Errors
    /// [`NotDone`].
    #[inline(never)]
    pub(crate) fn ensure_linearizable(&self) -> BoxFuture<'_, Result<(), NotDone>> {
        Box::pin(async move {
            let read = tokio::time::timeout(PROPOSE_TIMEOUT, self.serving()?.ensure_linearizable(ReadPolicy::ReadIndex)).await;
            match read.map_err(|_| NotDone::TimedOut)? {
                Ok(_) => Ok(()),
                Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => Err(not_leader(&forward)),
                Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => Err(NotDone::TimedOut),
                Err(error) => Err(NotDone::Stopped(error.to_string())),
            }
        })
    }

    /// Takes a snapshot now.
    ///
    /// # Errors
    /// [`NotDone::Stopped`].
    pub(crate) async fn snapshot(&self) -> Result<(), NotDone> {
        self.raft()?.trigger().snapshot().await.map_err(|error| NotDone::Stopped(error.to_string()))
    }

    /// Drops everything that the snapshot holds from the log, so that a new member needs the snapshot.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) async fn purge(&self) {
        if let (Ok(raft), Some(snapshot)) = (self.raft(), self.metrics().snapshot) {
            drop(raft.trigger().purge_log(snapshot.index).await);
        }
    }

    /// Takes a snapshot whenever more than `bytes_min`, or the last snapshot's size, was appended since the last one.
    pub(crate) async fn take_snapshots(self, bytes_min: u64, check_interval: Duration, cancel: CancellationToken) {
        let (mut due, mut measured) = (SnapshotDue::default(), std::sync::Weak::new());
        let mut ticks = tokio::time::interval(check_interval);
        while cancel.run_until_cancelled(ticks.tick()).await.is_some() {
            let instance = self.instance();
            let Ok(snapshots) = instance.snapshots() else { continue };
            // Sizes and indexes are only valid within one run of Raft.
            if !std::ptr::eq(measured.as_ptr(), Arc::as_ptr(&instance)) {
                (due, measured) = (SnapshotDue::default(), Arc::downgrade(&instance));
            }
            let metrics = instance.metrics();
            let index = |id: Option<types::LogId>| id.map_or(0, |id| id.index);
            let (applied, snapshot) = (index(metrics.last_applied), index(metrics.snapshot));
            let bytes_max = bytes_min.max(snapshots.size());
            let is_due = due.is_to_be_taken(instance.log.appended(), bytes_max, applied, snapshot);
            // The snapshot records the feature level, so that a node that is rolled back to an older release detects that
            // at startup.
            let level = self.machine().read(|state| state.fleet.level());
            if (is_due || !snapshots.is_marked_for(level))
                && let Err(error) = self.snapshot().await
            {
                tracing::debug!(%error, "no snapshot was taken");
            }
        }
    }
}

fn not_leader(forward: &ForwardToLeader<TypeConfig>) -> NotDone {
    NotDone::Forward(forward.leader_id.map(NodeId))
}

fn wait_failed(error: &WaitError, on_timeout: NotDone) -> NotDone {
    match error {
        WaitError::Timeout(..) => on_timeout,
        WaitError::ShuttingDown => NotDone::Stopped(error.to_string()),
    }
}

/// A subscription to changes of the group: elections, membership and log entries.
pub(crate) struct Happenings(WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>);

impl Happenings {
    /// Waits for a change that is newer than the last call. Never returns once Raft has stopped.
    pub(crate) async fn next(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending().await
        }
    }
}

/// Converts a claim of the table for the operator API.
pub(crate) fn committed_claim(space: KeySpace, claim: &crate::presence::table::TableClaim) -> v1::CommittedClaim {
    v1::CommittedClaim {
        rank: Some(claim.rank.into()),
        epoch: claim.epoch.0,
        home: claim.home,
        kind: v1::ClaimKind::from(ClaimKind::of(space, claim.behind_derper)).into(),
        fenced: claim.fenced,
    }
}
