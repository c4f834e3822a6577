//! Limits the rate of each node's presence proposals, so that no node can fill the Raft log.

use std::collections::BTreeMap;
use std::time::Duration;

use causeway_proto::id::NodeId;
use parking_lot::Mutex;

use crate::watch::OpsBucket;

/// A proposal is delayed by at most this. One that would have to wait longer is refused.
const DELAY_MAX: Duration = Duration::from_secs(4);

/// One token bucket per proposing node.
#[derive(Debug, Default)]
pub(super) struct ProposalRates(Mutex<BTreeMap<NodeId, OpsBucket>>);

impl ProposalRates {
    /// Charges `node` for `ops` operations. Returns how long the proposal must wait, or `None` if it must be refused.
    pub(super) fn delay(&self, node: NodeId, ops: usize) -> Option<Duration> {
        let now = tokio::time::Instant::now();
        let mut buckets = self.0.lock();
        let delay = buckets.entry(node).or_insert_with(|| OpsBucket::new(now)).take(ops, now).unwrap_or_default();
        (delay <= DELAY_MAX).then_some(delay)
    }
}
