//! Manages all files of a Raft group: opens them, and switches them to another [`History`] while Raft is stopped.
//!
//! A history is one line of descent of the log. Each recovery from a lost quorum begins a new one.

mod salvage;

use std::io;
use std::path::{Path, PathBuf};

use causeway_proto::id::NodeId;
use causeway_rpc::wire::peer::{self, History, StoredHistory};
use openraft::RaftLogReader as _;
use openraft::storage::RaftLogStorage as _;

use super::OpenError;
use super::checkpoint::CheckpointDir;
use super::history::{Branch, HistoryFile, log_id, log_id_message};
use super::log::{DiskLog, LogError};
use super::snapshot::{SnapshotError, SnapshotStore};
use super::state_machine::Replicated;
use super::types::{LeaderId, Vote};
use crate::base::durable::{check_space, make_dir, remove_durably, write_durably};

/// The paths of this node's Raft files.
#[derive(Debug, Clone)]
pub(crate) struct Storage {
    dir: PathBuf,
    /// Exists once the node has voted in a fleet with other nodes. It lies outside `dir`, so that it reveals a deleted log.
    voter_marker: PathBuf,
    checkpoint: PathBuf,
}

/// The open files.
pub(super) struct Opened {
    pub(super) log: DiskLog,
    pub(super) snapshots: SnapshotStore,
    pub(super) history: History,
}

/// The parts of the last applied state that are needed to switch to another history.
#[derive(Debug, Default)]
pub(super) struct LastState {
    pub(super) applied: Option<super::types::LogId>,
    fleet_id: String,
    evicted: Vec<u64>,
    given_up: Vec<u64>,
}

impl LastState {
    pub(super) fn of(state: &Replicated) -> Self {
        let evicted = state.fleet.evicted.keys().map(|node| node.0).collect();
        let given_up = state.fleet.given_up.iter().map(|node| node.0).collect();
        Self { applied: state.last_applied, fleet_id: state.fleet.fleet_id.clone(), evicted, given_up }
    }
}

impl Storage {
    pub(crate) const fn new(dir: PathBuf, voter_marker: PathBuf, checkpoint: PathBuf) -> Self {
        Self { dir, voter_marker, checkpoint }
    }

    fn log_dir(&self) -> PathBuf {
        self.dir.join("log")
    }

    fn snapshot_dir(&self) -> PathBuf {
        self.dir.join("snapshot")
    }

    pub(super) fn checkpoint_dir(&self) -> CheckpointDir {
        CheckpointDir(self.checkpoint.clone())
    }

    fn history_file(&self) -> HistoryFile {
        HistoryFile::in_dir(&self.dir)
    }

    pub(super) fn failed(&self) -> impl Fn(io::Error) -> LogError + use<> {
        let path = self.dir.clone();
        move |source| LogError::Io { path: path.clone(), source }
    }

    /// Whether Raft has run here before.
    pub(crate) fn has_log(&self) -> bool {
        DiskLog::exists(&self.log_dir())
    }

    /// Fails if this node has ever voted but its log is missing.
    ///
    /// A voter that has forgotten its votes and entries could help elect a leader that lacks committed entries. That also holds
    /// for a former voter and for a sole voter: a node that missed the change of voters, or its own eviction, still asks for that
    /// vote.
    fn refuse_deleted_log(&self) -> Result<(), OpenError> {
        if self.voter_marker.exists() && !self.has_log() {
            return Err(OpenError::Raft(format!(
                "this node is or was a voter, but its Raft log is missing from {}",
                self.dir.display()
            )));
        }
        Ok(())
    }

    fn read_history(&self) -> Result<StoredHistory, LogError> {
        let file = self.history_file();
        file.read().map_err(|source| match source.kind() {
            io::ErrorKind::InvalidData => LogError::Damaged { path: file.0.clone(), source },
            _ => LogError::Io { path: file.0.clone(), source },
        })
    }

    /// The recovery that declared this node lost, if the node has learned of one.
    ///
    /// A damaged history file yields `None` here, and is reported when the log is opened.
    pub(super) fn given_up_by(&self) -> Option<History> {
        self.read_history().ok()?.given_up_by
    }

    pub(super) fn mark_given_up(&self, by: History) -> Result<(), LogError> {
        let stored = StoredHistory { given_up_by: Some(by), requested: None, ..self.read_history()? };
        self.history_file().write(&stored).map_err(self.failed())
    }

    /// Finds what would make [`Self::open`] fail, without changing anything.
    pub(crate) fn check(&self) -> Result<(), OpenError> {
        SnapshotStore::check(&self.snapshot_dir())?;
        self.refuse_deleted_log()?;
        self.read_history()?;
        Ok(DiskLog::check(&self.log_dir())?)
    }

    /// Fails if a newer release wrote the snapshot.
    pub(crate) fn refuse_newer(&self) -> Result<(), OpenError> {
        match SnapshotStore::check(&self.snapshot_dir()) {
            Err(error @ SnapshotError::TooNew { .. }) => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Fails unless the disk accepts writes.
    pub(crate) fn check_space(&self) -> Result<(), LogError> {
        check_space(self.dir.ancestors().find(|dir| dir.exists()).unwrap_or(&self.dir)).map_err(self.failed())
    }

    /// Opens the files, and begins the recovery that was requested, if any.
    pub(super) async fn open(&self, own: NodeId) -> Result<Opened, OpenError> {
        self.refuse_deleted_log()?;
        make_dir(&self.dir).map_err(self.failed())?;
        discard_deferred_recovery(&self.dir).map_err(self.failed())?;
        let StoredHistory { history, requested, .. } = self.read_history()?;
        let mut history = history.unwrap_or_default();
        let mut log = DiskLog::open(&self.log_dir())?;
        let snapshots = SnapshotStore::open(self.snapshot_dir())?;
        if let Some(requested) = requested {
            history = fork(&mut log, own, requested, &history).await.map_err(self.failed())?;
            self.store_history(&history)?;
            let lost: Vec<NodeId> = history.lost.iter().copied().map(NodeId).collect();
            tracing::warn!(?lost, generation = history.id().0, "recovering the fleet: this node continues as the only voter");
        }
        if history.id().1 == own.0 {
            append_missing(&mut log, &history).await.map_err(self.failed())?;
        }
        Ok(Opened { log, snapshots, history })
    }

    /// Records that the next [`Self::open`] begins a recovery.
    ///
    /// If `has_forked` is set, this log has diverged, so its log IDs cannot be compared with those of other nodes.
    pub(super) fn request_recovery(
        &self,
        history: &History,
        state: &LastState,
        mut lost: Vec<u64>,
        after_generation: u64,
        has_forked: bool,
    ) -> io::Result<()> {
        // An earlier recovery may not have got as far as evicting its lost voters.
        lost.extend(history.lost.iter().filter(|node| !state.evicted.contains(node)));
        // Voters that an earlier recovery declared lost may still run, and must not mistake this history for one that they can
        // follow.
        lost.extend(&state.given_up);
        lost.sort_unstable();
        lost.dedup();
        let requested = peer::Recovery {
            lost,
            fleet_id: state.fleet_id.clone(),
            in_history: history.is_reached(state.applied) && !has_forked,
            after_generation,
        };
        self.history_file().write(&StoredHistory {
            history: Some(history.clone()),
            requested: Some(requested),
            given_up_by: None,
        })
    }

    /// Switches to the history `newer`, unless the stored one is at least as new.
    ///
    /// Returns whether the log and the snapshot had to be deleted, because they held entries that `newer` does not have.
    pub(super) async fn adopt(&self, newer: &History, state: &LastState) -> Result<bool, OpenError> {
        let ours = self.read_history()?.history.unwrap_or_default().id();
        if newer.id() <= ours {
            return Ok(false);
        }
        self.refuse_deleted_log()?;
        let committed = DiskLog::open(&self.log_dir())?.read_committed().await.map_err(self.failed())?.max(state.applied);
        // Releases before 0.2.0 followed a recovery without recording it. Recognise that case, so that the log is kept after an
        // upgrade.
        let has_followed = ours == (0, 0)
            && !newer.lost.is_empty()
            && newer.lost.iter().all(|node| state.evicted.contains(node))
            && state.applied.is_some_and(|applied| applied.leader_id.term >= newer.term);
        let conflicts = committed.is_some() && !has_followed && !newer.continues(ours, committed);
        if conflicts {
            self.discard_for(newer)?;
        } else {
            self.store_history(newer)?;
        }
        Ok(conflicts)
    }

    /// Deletes the log and the snapshot, and switches to the history `newer`, in which this node has never voted.
    pub(super) fn discard_for(&self, newer: &History) -> Result<(), LogError> {
        // In this order, a crash leaves either a node of the old history or an empty one.
        for path in [&self.voter_marker, &self.log_dir(), &self.snapshot_dir()] {
            remove_durably(path).map_err(self.failed())?;
        }
        self.store_history(newer)
    }

    fn store_history(&self, history: &History) -> Result<(), LogError> {
        make_dir(&self.dir).map_err(self.failed())?;
        self.history_file()
            .write(&StoredHistory { history: Some(history.clone()), ..StoredHistory::default() })
            .map_err(self.failed())
    }

    pub(super) fn mark_voter(&self) -> io::Result<()> {
        if self.voter_marker.exists() { Ok(()) } else { write_durably(&self.voter_marker, b"") }
    }
}

/// Creates the new history of a recovery, which begins at the end of this log.
async fn fork(log: &mut DiskLog, own: NodeId, requested: peer::Recovery, parent: &History) -> io::Result<History> {
    let base = log.get_log_state().await?.last_log_id.ok_or_else(|| io::Error::other("there is no log to recover from"))?;
    let voted_term = log.read_vote().await?.map_or(0, |vote| vote.leader_id.term);
    Ok(History {
        id: Some(peer::HistoryId { generation: parent.id().0.max(requested.after_generation).saturating_add(1), origin: own.0 }),
        fleet_id: requested.fleet_id,
        parent: requested.in_history.then(|| parent.id.unwrap_or_default()),
        base: Some(log_id_message(base)),
        term: voted_term.max(base.leader_id.term).max(parent.term) + 1,
        lost: requested.lost,
    })
}

/// Appends those of the recovery's entries that are not in the log yet. Idempotent, so a crash may interrupt it.
async fn append_missing(log: &mut DiskLog, history: &History) -> io::Result<()> {
    let last = log.get_log_state().await?.last_log_id;
    let missing: Vec<_> = history.entries().into_iter().filter(|entry| Some(entry.log_id) > last).collect();
    if missing.is_empty() || last < history.base.map(log_id) {
        return Ok(());
    }
    let leader_id = LeaderId { term: history.term, node_id: history.id().1 };
    log.save_vote(&Vote { leader_id, committed: true }).await?;
    log.append_alone(missing).await
}

/// Deletes a recovery request left by release 1405f52, which deferred recoveries to the next start.
///
/// Running it now would be unsafe, because the lost voters may have returned long ago.
fn discard_deferred_recovery(dir: &Path) -> io::Result<()> {
    let file = dir.join("recover");
    if file.exists() {
        tracing::warn!(
            "discarded a recovery that an earlier release had deferred; run `causeway raft recover` again if quorum is still lost"
        );
        remove_durably(&file)?;
    }
    Ok(())
}
