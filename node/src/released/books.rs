//! The packet totals of 0.2.0.

use crate::dataplane::forward::accounting::{PacketKind, Tally, WRITE_BOUNDS};
use crate::dataplane::forward::{Accounting, DropReason, Neighbour};

/// A snapshot of the packet accounting. The fields are those of `PacketTotals`.
#[derive(Clone, Debug, PartialEq, Default)]
#[allow(missing_docs, reason = "documented at `PacketTotals`")]
pub struct Books {
    pub accepted: [u64; Neighbour::ALL.len()],
    pub accepted_bytes: [u64; Neighbour::ALL.len()],
    pub accepted_disco: [u64; Neighbour::ALL.len()],
    pub delivered: [u64; Neighbour::ALL.len()],
    pub delivered_bytes: [u64; Neighbour::ALL.len()],
    /// Drops that slow down a sender count as [`DropReason::QueueHead`].
    pub dropped: [Tally; DropReason::ALL.len()],
    pub writes: [u64; WRITE_BOUNDS.len() + 1],
    pub written_frames: u64,
    pub queue_ms: f64,
    pub queued: i64,
}

impl Books {
    /// Packets that are accepted but neither delivered, dropped nor queued.
    #[must_use]
    pub fn imbalance(&self) -> i128 {
        let sum = |counts: &[u64]| counts.iter().copied().map(i128::from).sum::<i128>();
        sum(&self.accepted) - sum(&self.delivered) - sum(&self.dropped.map(|dropped| dropped.packets())) - i128::from(self.queued)
    }

    /// Packets dropped for `reason`.
    #[must_use]
    pub const fn dropped_for(&self, reason: DropReason) -> u64 {
        self.dropped[reason as usize].packets()
    }

    /// Packets and payload bytes of one kind dropped for `reason`.
    #[must_use]
    pub const fn dropped_of(&self, reason: DropReason, kind: PacketKind) -> (u64, u64) {
        self.dropped[reason as usize].of_kind(kind)
    }
}

impl Accounting {
    /// Sums all shards.
    #[deprecated(since = "0.3.0", note = "use `totals`")]
    #[must_use]
    pub fn books(&self) -> Books {
        let mut totals = self.totals();
        totals.dropped[DropReason::QueueHead as usize].merge(&totals.dropped_for_backlog);
        Books {
            accepted: totals.accepted,
            accepted_bytes: totals.accepted_bytes,
            accepted_disco: totals.accepted_disco,
            delivered: totals.delivered,
            delivered_bytes: totals.delivered_bytes,
            dropped: totals.dropped,
            writes: totals.writes,
            written_frames: totals.written_frames,
            queue_ms: totals.queue_ms,
            queued: totals.queued,
        }
    }
}
