//! The claims that routing ignores because their owner has reported them as stale, with a Stale frame on the mesh link.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};

use causeway_proto::presence::{ClaimKey, Rank};
use parking_lot::Mutex;

/// Maximum number of hidden claims. Beyond it, the oldest entry is evicted.
pub(super) const HIDDEN_MAX: usize = 65_536;

/// A bounded set of hidden claims.
#[derive(Debug, Default)]
pub(super) struct Hidden {
    /// Each claim is hidden until its owner's log passes this sequence number.
    pub(super) until_seq: papaya::HashMap<(ClaimKey, Rank), u64>,
    count: AtomicUsize,
    pub(super) order: Mutex<VecDeque<(ClaimKey, Rank)>>,
}

impl Hidden {
    pub(super) fn hide(&self, key: ClaimKey, rank: Rank, until_seq: u64) {
        let map = self.until_seq.pin();
        if map.insert((key, rank), until_seq).is_some() {
            return;
        }
        let mut order = self.order.lock();
        order.push_back((key, rank));
        if order.len() > HIDDEN_MAX
            && let Some(oldest) = order.pop_front()
        {
            map.remove(&oldest);
        }
        self.count.store(order.len(), Ordering::Relaxed);
    }

    pub(super) fn hides(&self, key: &ClaimKey, rank: Rank, seq: u64) -> bool {
        self.count.load(Ordering::Relaxed) > 0 && self.until_seq.pin().get(&(*key, rank)).is_some_and(|until| seq <= *until)
    }
}
