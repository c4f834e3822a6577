//! A copy of the fleet's state outside Raft's directory. A node that cannot open its log reads members, evictions and settings
//! from this copy.
//!
//! The copy is a snapshot without claims, and a history file. It may lag behind the log, so a node never votes on the basis of it
//! in a fleet with other nodes.

use std::io;
use std::path::PathBuf;

use causeway_proto::id::NodeId;
use causeway_rpc::wire::peer::{History, StoredHistory};

use super::fleet_state::FleetState;
use super::history::HistoryFile;
use super::snapshot;
use super::state_machine::Replicated;
use super::types::SnapshotMeta;
use crate::base::durable::make_dir;

/// The replicated state without the claims.
#[derive(Debug, Clone, Default)]
pub(crate) struct Checkpoint {
    pub(super) meta: SnapshotMeta,
    pub(crate) fleet: FleetState,
    pub(super) history: History,
}

impl Checkpoint {
    pub(super) fn of(state: &Replicated, history: &History) -> Self {
        let meta = SnapshotMeta { last_log_id: state.last_applied, last_membership: state.membership.clone() };
        let mut fleet = state.fleet.clone();
        fleet.policy.parts.clear();
        Self { meta, fleet, history: history.clone() }
    }

    /// Whether `node` is the fleet's only node.
    pub(super) fn has_only(&self, node: NodeId) -> bool {
        self.fleet.nodes.keys().eq([&node]) && self.meta.last_membership.nodes().map(|(id, _)| *id).eq([node.0])
    }

    pub(super) fn differs_from(&self, other: &Self) -> bool {
        (&self.fleet, &self.meta.last_membership, &self.history) != (&other.fleet, &other.meta.last_membership, &other.history)
    }
}

/// The directory that holds the checkpoint.
#[derive(Debug, Clone)]
pub(super) struct CheckpointDir(pub(super) PathBuf);

impl CheckpointDir {
    fn state_file(&self) -> PathBuf {
        self.0.join("state")
    }

    /// Reads the checkpoint. Returns `None` if it is missing or damaged, or does not list `own` as a current or evicted node.
    pub(super) fn read(&self, own: NodeId) -> Option<Checkpoint> {
        let snapshot::SnapshotContent { meta, fleet, .. } = snapshot::read_file(&self.state_file()).ok()?;
        let history = HistoryFile::in_dir(&self.0).read().ok()?.history.unwrap_or_default();
        (fleet.nodes.contains_key(&own) || fleet.evicted.contains_key(&own)).then_some(Checkpoint { meta, fleet, history })
    }

    pub(super) fn write(&self, checkpoint: &Checkpoint) -> io::Result<()> {
        if !self.0.exists() {
            make_dir(&self.0)?;
        }
        let (file, history) = (HistoryFile::in_dir(&self.0), &checkpoint.history);
        if !file.read().is_ok_and(|stored| stored.history.unwrap_or_default() == *history) {
            file.write(&StoredHistory { history: Some(history.clone()), ..StoredHistory::default() })?;
        }
        snapshot::write_file(&self.state_file(), &checkpoint.meta, &checkpoint.fleet)
    }
}
