//! Detects a leader that lacks entries which this node has committed. Raft rules that out, unless a voter's disk was restored.

use std::time::Duration;

use causeway_proto::id::NodeId;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Raft;
use super::log::DiskLog;
use super::types::{Entry, LogId, TypeConfig};

/// How long a refused request counts as evidence. A leader retries such a request at much shorter intervals.
const REFUSAL_AGE_MAX: Duration = Duration::from_secs(10);

/// The leader whose request was last refused, and when.
#[derive(Debug, Default)]
pub(super) struct Reversion(Mutex<Option<(NodeId, Instant)>>);

impl Reversion {
    /// The leader that keeps contradicting committed entries.
    pub(super) fn leader(&self) -> Option<NodeId> {
        self.0.lock().filter(|(_, at)| at.elapsed() < REFUSAL_AGE_MAX).map(|(leader, _)| leader)
    }

    /// Whether `request` leaves the committed entries intact. If not, it must not be passed to openraft.
    pub(super) fn admits(&self, raft: &Raft, log: &DiskLog, request: &AppendEntriesRequest<TypeConfig>) -> bool {
        let (leader, metrics) = (request.vote.leader_id, raft.metrics());
        let committed = {
            let metrics = metrics.borrow_watched();
            // Skip the check for a deposed leader: it may lack committed entries, and openraft rejects it anyway.
            metrics.local_committed.filter(|_| leader.term >= metrics.current_term && leader >= metrics.vote.leader_id)
        };
        if !committed.is_some_and(|committed| leader >= committed.leader_id && contradicts(request, committed, log)) {
            return true;
        }
        let leader = NodeId(leader.node_id);
        if self.leader().is_none() {
            tracing::error!(%leader, "the leader lacks entries that this node has committed; see `causeway cluster status`");
        }
        *self.0.lock() = Some((leader, Instant::now()));
        false
    }
}

fn contradicts(request: &AppendEntriesRequest<TypeConfig>, committed: LogId, log: &DiskLog) -> bool {
    let differs = |id: LogId, sent: Option<&Entry>| {
        // Compare the payloads too: a sole voter that was restored from a backup can win the same term again, so equal IDs do not
        // imply equal entries.
        let is_other = |ours: Entry| ours.log_id != id || sent.is_some_and(|sent| sent.payload != ours.payload);
        id.index <= committed.index && (id > committed || log.entry(id.index).is_some_and(is_other))
    };
    request.prev_log_id.is_some_and(|id| id != committed && differs(id, None))
        || request.entries.iter().any(|entry| differs(entry.log_id, Some(entry)))
}
