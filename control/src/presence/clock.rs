//! The hybrid clock that assigns ranks, and the offsets of the peers' clocks. The caller supplies the time.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use causeway_proto::id::NodeId;
use causeway_proto::presence::LogOp;

/// How far ahead of the local wall clock a timestamp may be and still advance the hybrid clock, so that a wrong clock does not
/// spread.
///
/// The leader also keeps timestamps beyond this limit out of Raft, because nodes of releases before 0.3.0 would advance their
/// clocks to them.
pub(crate) const AHEAD_MAX_US: u64 = 3_600_000_000;
/// If one of a peer's claims is further ahead of the local wall clock than this, its claims are not even used for routing.
const PLAUSIBLE_MAX_US: u64 = 365 * 24 * AHEAD_MAX_US;
/// The local clock is corrected if it differs from the median of all clocks by more than this.
pub(crate) const STEP_MAX_US: i64 = 5_000_000;
/// Maximum number of peers whose clock offsets are tracked.
const PEERS_MAX: usize = super::OWNERS_MAX;

/// Assigns the timestamps of ranks: greater than any observed so far, and close to wall time. Lock-free.
#[derive(Debug, Default)]
pub struct HybridClock {
    highest_us: AtomicU64,
    correction_us: AtomicI64,
    /// The highest timestamp that [`Self::observe`] records; 0 if there is no limit.
    horizon_us: AtomicU64,
}

impl HybridClock {
    /// Records the timestamp of a rank from any node. A running node ignores one that is more than `AHEAD_MAX_US` ahead.
    pub fn observe(&self, clock_us: u64) {
        let horizon_us = self.horizon_us.load(Ordering::Relaxed);
        if horizon_us == 0 || clock_us <= horizon_us {
            self.highest_us.fetch_max(clock_us, Ordering::Relaxed);
        }
    }

    /// Sets the clock correction, and moves the limit for observed timestamps according to the local wall time `now_us`. Returns
    /// the previous correction.
    pub(crate) fn synchronise(&self, now_us: u64, correction_us: i64) -> i64 {
        let previous = self.set_correction_us(correction_us);
        self.horizon_us.store(self.corrected(now_us).saturating_add(AHEAD_MAX_US), Ordering::Relaxed);
        previous
    }

    /// Whether a correction is applied, because most peers disagree with the local wall clock.
    pub(crate) fn is_corrected(&self) -> bool {
        self.correction_us.load(Ordering::Relaxed) != 0
    }

    /// Returns a timestamp that is greater than every earlier one, assigned or observed, and greater than the corrected wall time
    /// `now_us`.
    pub(crate) fn mint(&self, now_us: u64) -> u64 {
        let now_us = self.corrected(now_us);
        let next = |highest: u64| now_us.max(highest).saturating_add(1);
        let previous = self.highest_us.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |highest| Some(next(highest)));
        next(previous.unwrap_or_else(|highest| highest))
    }

    /// The highest timestamp assigned or observed.
    #[must_use]
    pub fn highest_us(&self) -> u64 {
        self.highest_us.load(Ordering::Relaxed)
    }

    /// Sets the offset that is added to the local wall clock, and returns the previous one. It is 0 unless the local clock
    /// disagrees with the peers.
    pub(crate) fn set_correction_us(&self, correction_us: i64) -> i64 {
        self.correction_us.swap(correction_us, Ordering::Relaxed)
    }

    /// The local wall time `now_us` with the correction applied, as used for ranks and by [`Self::too_far_ahead`].
    #[must_use]
    pub(crate) fn corrected(&self, now_us: u64) -> u64 {
        now_us.saturating_add_signed(self.correction_us.load(Ordering::Relaxed))
    }

    /// Whether any of `ops` is more than 1 h ahead of the local wall time `now_us`. The leader rejects such a batch.
    #[must_use]
    pub(crate) fn too_far_ahead<'a>(&self, ops: impl IntoIterator<Item = &'a LogOp>, now_us: u64) -> bool {
        let limit = self.corrected(now_us).saturating_add(AHEAD_MAX_US);
        ops.into_iter().any(|op| op.clock_us() > limit)
    }

    /// Whether any of `ops` is more than a year ahead of the local wall time `now_us`. Every node rejects such a batch.
    pub(crate) fn is_implausible(&self, ops: &[LogOp], now_us: u64) -> bool {
        self.too_far_ahead(ops, now_us.saturating_add(PLAUSIBLE_MAX_US - AHEAD_MAX_US))
    }
}

/// The offsets of the peers' clocks, from their hello and heartbeat messages.
#[derive(Debug, Default)]
pub struct PeerClocks {
    offsets_us: BTreeMap<NodeId, i64>,
}

impl PeerClocks {
    /// Records that `peer` reported the time `peer_us` when the local wall clock read `local_us`.
    pub fn observe(&mut self, peer: NodeId, peer_us: u64, local_us: u64) {
        let offset = i64::try_from(i128::from(peer_us) - i128::from(local_us)).unwrap_or(i64::MAX);
        self.set_offset(peer, offset);
    }

    /// Records the offset of `peer`: its clock minus the local one.
    pub(crate) fn set_offset(&mut self, peer: NodeId, offset: i64) {
        if self.offsets_us.len() < PEERS_MAX || self.offsets_us.contains_key(&peer) {
            self.offsets_us.insert(peer, offset);
        }
    }

    /// Removes a peer's offset.
    pub fn forget(&mut self, peer: NodeId) {
        self.offsets_us.remove(&peer);
    }

    /// The median offset in microseconds, counting the local clock with offset 0.
    ///
    /// Counting the local clock keeps a single faulty peer from shifting a fleet of two.
    #[must_use]
    pub(crate) fn median_offset_us(&self) -> i64 {
        let mut offsets: Vec<i64> = self.offsets_us.values().copied().chain([0]).collect();
        offsets.sort_unstable();
        // Of two middle values, choose the smaller correction.
        let (low, high) = (offsets[(offsets.len() - 1) / 2], offsets[offsets.len() / 2]);
        if low.unsigned_abs() <= high.unsigned_abs() { low } else { high }
    }

    /// The offset to add to the local clock: the median if it exceeds 5 s, otherwise 0.
    #[must_use]
    pub(crate) fn correction_us(&self) -> i64 {
        let median = self.median_offset_us();
        if median.abs() > STEP_MAX_US { median } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use causeway_proto::presence::{ClaimKey, KeySpace, LogOp};

    use super::*;

    fn claim_at(clock_us: u64) -> LogOp {
        LogOp::Claim { key: ClaimKey::new(KeySpace::Derp, [1; 32]), clock_us, home: false, behind_derper: false }
    }

    #[test]
    fn minted_ranks_exceed_wall_time_and_everything_seen() {
        let clock = HybridClock::default();
        assert_eq!(clock.mint(100), 101);
        assert_eq!(clock.mint(50), 102, "a clock that went back mints forward");
        clock.observe(1_000);
        assert_eq!((clock.mint(200), clock.highest_us()), (1_001, 1_001));
    }

    #[test]
    fn batches_more_than_an_hour_ahead_of_the_corrected_clock_are_told() {
        let clock = HybridClock::default();
        assert!(!clock.too_far_ahead(&[claim_at(AHEAD_MAX_US + 5)], 5));
        assert!(clock.too_far_ahead(&[claim_at(0), claim_at(AHEAD_MAX_US + 6)], 5));
        clock.set_correction_us(10);
        assert!(!clock.too_far_ahead(&[claim_at(AHEAD_MAX_US + 6)], 5));
    }

    #[test]
    fn a_stepped_clock_is_corrected_by_the_median_and_one_liar_moves_nothing() {
        let hour = 3_600_000_000;
        let mut clocks = PeerClocks::default();
        clocks.observe(NodeId(1), hour, 0);
        assert_eq!(clocks.correction_us(), 0, "one against one");
        clocks.observe(NodeId(2), hour + 1, 0);
        assert_eq!(clocks.correction_us(), i64::try_from(hour).expect("fits"));
        clocks.forget(NodeId(2));
        assert_eq!(clocks.correction_us(), 0);
        clocks.observe(NodeId(1), 0, 4_000_000);
        clocks.observe(NodeId(2), 0, 4_500_000);
        assert_eq!((clocks.median_offset_us(), clocks.correction_us()), (-4_000_000, 0), "within 5 s nothing is corrected");
    }
}
