//! Salvages the fleet's state from Raft files that cannot be opened.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::time::SystemTime;

use causeway_proto::id::NodeId;
use openraft::RaftLogReader as _;
use openraft::storage::RaftLogStorage as _;

use super::Storage;
use crate::presence::Table;
use crate::raft::checkpoint::Checkpoint;
use crate::raft::history::Branch;
use crate::raft::log::DiskLog;
use crate::raft::outage::{Outage, Remedy};
use crate::raft::snapshot::SnapshotStore;
use crate::raft::state_machine::Replicated;
use crate::raft::types::Vote;
use crate::raft::{LogError, OpenError, SnapshotError};

impl Storage {
    /// The last stored copy of the fleet's state, which does not depend on the log.
    pub(crate) fn checkpoint(&self, own: NodeId) -> Option<Checkpoint> {
        self.checkpoint_dir().read(own)
    }

    /// The newest state that is still readable. Releases up to 0.2.0 wrote no checkpoint, so snapshot and log are tried too.
    pub(in crate::raft) async fn salvage(&self, own: NodeId) -> Checkpoint {
        let history = self.read_history().ok().and_then(|stored| stored.history).unwrap_or_default();
        let mut state = SnapshotStore::read_newest(&self.snapshot_dir()).map(Replicated::from).unwrap_or_default();
        if let Err(error) = self.replay(&mut state).await {
            tracing::debug!(%error, "failed to replay the Raft log");
        }
        let (replayed, stored) = (Checkpoint::of(&state, &history), self.checkpoint(own).unwrap_or_default());
        let history = std::cmp::max_by_key(stored.history.clone(), history, Branch::id);
        Checkpoint { history, ..std::cmp::max_by_key(stored, replayed, |checkpoint| checkpoint.meta.last_log_id) }
    }

    /// Applies the committed entries that follow `state`.
    async fn replay(&self, state: &mut Replicated) -> io::Result<()> {
        if !self.has_log() {
            return Ok(());
        }
        let mut log = DiskLog::open(&self.log_dir()).map_err(io::Error::other)?;
        let end = log.read_committed().await?.map_or(0, |id| id.index + 1);
        loop {
            let next = state.last_applied.map_or(0, |id| id.index + 1);
            let entries = log.limited_get_log_entries(next, end).await?;
            if entries.first().is_none_or(|entry| entry.log_id.index != next) {
                return Ok(());
            }
            for entry in entries {
                state.apply(entry, &mut Vec::new(), &mut false);
            }
        }
    }

    /// Whether the log may be rebuilt from the checkpoint, which requires that this node is the fleet's only member.
    fn can_rebuild(&self, own: NodeId, checkpoint: &Checkpoint) -> bool {
        // The voter marker shows that the fleet once had other nodes. If the checkpoint records no eviction, it predates those
        // nodes.
        let explains_marker = !self.voter_marker.exists() || !checkpoint.fleet.evicted.is_empty();
        checkpoint.has_only(own) && explains_marker
    }

    /// Recreates the deleted Raft files of a fleet's only node from its checkpoint, so that settings and secrets are kept.
    pub(in crate::raft) async fn rebuild_if_alone(&self, own: NodeId) -> Result<(), OpenError> {
        if self.has_log() {
            return Ok(());
        }
        let checkpoint = self.checkpoint(own).filter(|checkpoint| self.can_rebuild(own, checkpoint));
        let Some(Checkpoint { meta, fleet, history }) = checkpoint else { return Ok(()) };
        let Some(last) = meta.last_log_id else { return Ok(()) };
        SnapshotStore::open(self.snapshot_dir())?.write(&meta, &fleet, &Table::default().snapshot()).map_err(self.failed())?;
        self.store_history(&history)?;
        let vote = Vote { leader_id: last.leader_id, committed: false };
        DiskLog::open(&self.log_dir())?.save_vote(&vote).await.map_err(self.failed())?;
        tracing::info!(index = last.index, "rebuilt the Raft log from the checkpoint");
        Ok(())
    }

    /// Finds the remedy for a failure to start Raft.
    pub(crate) fn diagnose(&self, own: NodeId, error: &OpenError) -> Outage {
        let is_alone = || self.checkpoint(own).is_some_and(|checkpoint| self.can_rebuild(own, &checkpoint));
        let remedy = match error {
            OpenError::Log(LogError::Io { .. }) | OpenError::Snapshot(SnapshotError::Io { .. }) => Remedy::RepairDisk,
            OpenError::Raft(_) if self.check_space().is_err() => Remedy::RepairDisk,
            _ if !self.voter_marker.exists() || is_alone() => Remedy::DiscardLog,
            _ => Remedy::Rejoin,
        };
        Outage { reason: error.to_string(), remedy }
    }

    /// A fingerprint of the Raft files, which changes whenever one of them does.
    pub(in crate::raft) fn stamp(&self) -> BTreeSet<(PathBuf, u64, SystemTime)> {
        let entries = [self.dir.clone(), self.log_dir(), self.snapshot_dir()].into_iter().flat_map(std::fs::read_dir).flatten();
        let stamp = |entry: std::fs::DirEntry| {
            let metadata = entry.metadata().ok()?;
            Some((entry.path(), metadata.len(), metadata.modified().ok()?))
        };
        entries.flatten().filter_map(stamp).collect()
    }
}
