//! Which branch of the Raft log a node is on (`docs/operations/recovery.md`).
//!
//! A recovery appends entries to one node's log that make that node the only voter and evict the lost ones. That forks the log,
//! because the lost voters may still run. Each fork is a [`History`]. Nodes speak Raft only within one history, and a node that
//! meets a newer one adopts it, or leaves Raft and keeps relaying if it is among the lost.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use causeway_proto::id::NodeId;
use causeway_rpc::v1;
use causeway_rpc::wire::peer::{self, History, StoredHistory};
use causeway_secret_file::input;
use openraft::EntryPayload;
use prost::Message;

use super::types::{Command, Entry, LeaderId, LogId, Membership};
use crate::base::durable::write_durably;

/// Identifies a history by its generation and by the ID of the node that ran the recovery (the origin). The greater ID wins.
pub(crate) type HistoryId = (u64, u64);

/// The methods of [`History`]. They are in a trait because that type is a generated protobuf message.
pub(crate) trait Branch {
    fn id(&self) -> HistoryId;

    /// The entries that begin this history. Empty for a fleet that was never recovered.
    fn entries(&self) -> Vec<Entry>;

    /// Whether a log that is applied up to `applied`, and does not conflict with this history, includes the entries
    /// that begin it.
    fn is_reached(&self, applied: Option<LogId>) -> bool;

    fn has_lost(&self, node: NodeId) -> bool;

    /// Whether this history includes everything that a node has committed, up to `committed`, in history `ours`.
    fn continues(&self, ours: HistoryId, committed: Option<LogId>) -> bool;
}

impl Branch for History {
    fn id(&self) -> HistoryId {
        self.id.map_or((0, 0), |id| (id.generation, id.origin))
    }

    fn entries(&self) -> Vec<Entry> {
        let (Some(id), Some(base)) = (self.id, self.base) else { return Vec::new() };
        let alone = Membership::new_with_defaults(vec![BTreeSet::from([id.origin])], [id.origin]);
        let evict = |node_id: &u64| {
            Command::new(v1::raft_command::Command::EvictNode(v1::EvictNode { node_id: *node_id, given_up: true }))
        };
        let payloads =
            std::iter::once(EntryPayload::Membership(alone)).chain(self.lost.iter().map(evict).map(EntryPayload::Normal));
        let leader_id = LeaderId { term: self.term, node_id: id.origin };
        payloads.zip(base.index + 1..).map(|(payload, index)| Entry { log_id: LogId { leader_id, index }, payload }).collect()
    }

    fn is_reached(&self, applied: Option<LogId>) -> bool {
        self.base
            .is_none_or(|base| applied.is_some_and(|applied| applied.index.saturating_sub(self.lost.len() as u64) > base.index))
    }

    fn has_lost(&self, node: NodeId) -> bool {
        self.lost.contains(&node.0)
    }

    fn continues(&self, ours: HistoryId, committed: Option<LogId>) -> bool {
        // Within one history, a log contains every committed entry whose ID is not above that of its last entry.
        self.parent.is_some_and(|parent| (parent.generation, parent.origin) == ours) && committed <= self.base.map(log_id)
    }
}

pub(crate) const fn log_id(id: peer::LogId) -> LogId {
    LogId { leader_id: LeaderId { term: id.term, node_id: id.leader }, index: id.index }
}

pub(crate) const fn log_id_message(id: LogId) -> peer::LogId {
    peer::LogId { term: id.leader_id.term, leader: id.leader_id.node_id, index: id.index }
}

/// The file beside the log that names its history. A fleet that was never recovered has none.
#[derive(Debug, Clone)]
pub(super) struct HistoryFile(pub(super) PathBuf);

impl HistoryFile {
    pub(super) fn in_dir(dir: &Path) -> Self {
        Self(dir.join("history"))
    }

    pub(super) fn read(&self) -> io::Result<StoredHistory> {
        let bytes = match input::read(&self.0, input::SMALL) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(StoredHistory::default()),
            read => read?,
        };
        Self::decode(&bytes)
    }

    fn decode(bytes: &[u8]) -> io::Result<StoredHistory> {
        let verified = bytes.split_last_chunk().filter(|(message, sum)| crc32c::crc32c(message) == u32::from_be_bytes(**sum));
        let stored = verified.and_then(|(message, _)| StoredHistory::decode(message).ok());
        stored.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "checksum mismatch"))
    }

    pub(super) fn write(&self, stored: &StoredHistory) -> io::Result<()> {
        let mut bytes = stored.encode_to_vec();
        bytes.extend(crc32c::crc32c(&bytes).to_be_bytes());
        write_durably(&self.0, &bytes)
    }
}

/// Decodes `data` as a history file, both as it is and with a correct checksum appended.
#[cfg(any(test, feature = "testing"))]
pub(crate) fn fuzz(data: &[u8]) {
    drop(HistoryFile::decode(data));
    let read = HistoryFile::decode(&[data, &crc32c::crc32c(data).to_be_bytes()].concat());
    assert_eq!(read.ok(), StoredHistory::decode(data).ok());
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods, reason = "tests read their own files")]

    use proptest::prelude::*;

    use super::*;

    fn at(term: u64, index: u64) -> Option<LogId> {
        Some(LogId { leader_id: LeaderId { term, node_id: 1 }, index })
    }

    fn recovered() -> History {
        History {
            id: Some(peer::HistoryId { generation: 1, origin: 7 }),
            parent: Some(peer::HistoryId::default()),
            base: at(3, 20).map(log_id_message),
            term: 4,
            lost: vec![8, 9],
            ..History::default()
        }
    }

    #[test]
    fn the_file_of_release_0_2_0_is_read() {
        let dir = crate::testing::stored::dir("0.2.0/recovered").join("data/raft/0");
        let history = HistoryFile::in_dir(&dir).read().expect("readable").history.expect("a history");
        assert_eq!((history.id().0, history.lost.len()), (1, 2));
    }

    #[test]
    fn only_a_log_that_the_recovery_includes_is_kept() {
        let history = recovered();
        assert!(history.continues((0, 0), at(3, 20)) && history.continues((0, 0), at(2, 11)) && history.continues((0, 0), None));
        assert!(!history.continues((0, 0), at(3, 21)), "it is ahead");
        assert!(!history.continues((0, 0), at(5, 18)), "a later leader has replaced the origin's tail");
        assert!(!history.continues((1, 6), at(2, 11)), "it followed another recovery");
        assert!(!History { parent: None, ..history }.continues((0, 0), at(2, 11)));
    }

    #[test]
    fn a_history_is_reached_with_its_last_eviction() {
        let history = recovered();
        assert_eq!(history.entries().iter().map(|entry| entry.log_id.index).collect::<Vec<_>>(), [21, 22, 23]);
        assert!(!history.is_reached(at(4, 22)) && history.is_reached(at(4, 23)));
        assert!(History::default().is_reached(None) && History::default().entries().is_empty());
    }

    proptest! {
        #[test]
        fn a_damaged_file_is_refused(position: prop::sample::Index, flip in 1_u8..) {
            let dir = tempfile::tempdir().expect("temporary directory");
            let (file, stored) = (HistoryFile::in_dir(dir.path()), StoredHistory { history: Some(recovered()), ..StoredHistory::default() });
            file.write(&stored).expect("written");
            prop_assert_eq!(file.read().expect("intact"), stored);
            let mut bytes = std::fs::read(&file.0).expect("it exists");
            *position.get_mut(&mut bytes) ^= flip;
            std::fs::write(&file.0, bytes).expect("written");
            prop_assert!(file.read().is_err());
        }
    }
}
