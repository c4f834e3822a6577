//! This node's owner log: the only place where its claims are created, sequenced and released.
//!
//! Watch streams and the Raft proposer read it by sequence number, from a bounded ring buffer of recent operations or from a
//! snapshot of the current claims. The local [`PresenceView`] reads it the same way, and is updated before a write returns.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use causeway_proto::id::{BootId, Epoch, NodeId};
use causeway_proto::key::NodePublic;
use causeway_proto::presence::{ClaimKey, KeySpace, LogOp, PACKED_OP_LEN, Rank, pack_log};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::limits::claims_max;
use super::log_identity::LogIdentity;
use super::spaces::PerSpace;
use super::unpack_claims;
use super::view::PresenceView;

/// The number of operations kept for readers that resume. They take 1.8 MB, and cover 16 s at the sustained limit of 2,000 per
/// second (`threat-model.md` section 4.4).
pub(crate) const RING_OPS_MAX: usize = 32_768;
/// Bytes of the log that the local view reads at a time.
const VIEW_READ_MAX: usize = 64 << 10;

/// Why this node cannot claim a key. The caller should refuse the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ClaimError {
    /// The node already holds [`claims_max`] claims in this key space.
    #[error("this node claims {} {}, which is the limit", claims_max(*.0), .0.keys())]
    Full(KeySpace),
    /// Some node of the fleet may not support this key space. The attempt requests it, and it is enabled once all nodes support
    /// it.
    #[error(
        "the fleet accepts no claims on {} until every node supports them: `causeway cluster status` names the nodes that do not", .0.keys()
    )]
    NotYet(KeySpace),
}

/// The requested sequence number is outside the ring buffer. The reader must take a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("operations from sequence {asked} are not kept; the oldest kept is {oldest}")]
pub struct TooOld {
    /// The requested sequence number.
    pub asked: u64,
    /// The oldest sequence number available.
    pub oldest: u64,
}

/// Consecutive operations of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    /// The sequence number of the first operation.
    pub first_seq: u64,
    /// The operations; empty if the reader is up to date.
    pub ops: Vec<LogOp>,
}

impl Batch {
    /// The sequence number from which to continue reading.
    #[must_use]
    pub const fn next_seq(&self) -> u64 {
        self.first_seq + self.ops.len() as u64
    }
}

/// All claims as of a sequence number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnerSnapshot {
    /// The last sequence number included.
    pub seq: u64,
    /// Packed claims, sorted by key. The length is a multiple of [`PACKED_OP_LEN`].
    pub packed: Bytes,
}

impl OwnerSnapshot {
    /// The claims, sorted by key.
    #[must_use]
    pub fn claims(&self) -> Vec<LogOp> {
        unpack_claims(&self.packed).expect("packed by this process")
    }
}

#[derive(Debug, Clone, Copy)]
struct OwnClaim {
    clock_us: u64,
    home: bool,
    behind_derper: bool,
}

impl OwnClaim {
    const fn claim(self, key: ClaimKey) -> LogOp {
        LogOp::Claim { key, clock_us: self.clock_us, home: self.home, behind_derper: self.behind_derper }
    }
}

#[derive(Debug, Default)]
struct State {
    seq: u64,
    ring: VecDeque<LogOp>,
    claims: BTreeMap<ClaimKey, OwnClaim>,
    counts: PerSpace<usize>,
    /// How many of the claimed DERP clients are behind a derper.
    behind_derpers: usize,
    snapshot: Option<OwnerSnapshot>,
}

impl State {
    fn append(&mut self, op: LogOp) {
        if self.ring.len() == RING_OPS_MAX {
            self.ring.pop_front();
        }
        self.ring.push_back(op);
        self.seq += 1;
        self.snapshot = None;
    }

    fn claim(&mut self, key: ClaimKey, held: OwnClaim) {
        self.append(held.claim(key));
        self.counts[key.space()] += 1;
        self.behind_derpers += usize::from(held.behind_derper);
        if let Some(old) = self.claims.insert(key, held) {
            self.append_release(key, old, true);
        }
    }

    fn append_release(&mut self, key: ClaimKey, held: OwnClaim, clean: bool) {
        self.counts[key.space()] -= 1;
        self.behind_derpers -= usize::from(held.behind_derper);
        self.append(LogOp::Release { key, clock_us: held.clock_us, clean });
    }

    fn oldest(&self) -> u64 {
        self.seq + 1 - self.ring.len() as u64
    }
}

#[derive(Debug)]
struct Inner {
    identity: LogIdentity,
    view: Arc<PresenceView>,
    state: Mutex<State>,
    last_seq: watch::Sender<u64>,
    /// Whether key spaces other than DERP's are enabled, and whether a protocol has requested them.
    all_spaces: AtomicBool,
    all_spaces_wanted: AtomicBool,
}

/// A handle to this node's owner log. Cheap to clone. Calls hold a lock for microseconds.
#[derive(Debug, Clone)]
pub struct OwnerLog {
    inner: Arc<Inner>,
}

impl OwnerLog {
    /// Creates an empty log for this process. It updates `view`, which must be this node's.
    #[must_use]
    pub fn new(node: NodeId, epoch: Epoch, boot_id: BootId, view: Arc<PresenceView>) -> Self {
        let identity = LogIdentity { node, epoch, boot_id };
        view.open_own(identity);
        let inner = Inner {
            identity,
            view,
            state: Mutex::default(),
            last_seq: watch::channel(0).0,
            all_spaces: AtomicBool::new(false),
            all_spaces_wanted: AtomicBool::new(false),
        };
        Self { inner: Arc::new(inner) }
    }

    /// Enables all key spaces. Call it once every current and future node of the fleet is certain to support them.
    pub fn allow_all_spaces(&self) {
        self.inner.all_spaces.store(true, Ordering::Relaxed);
    }

    /// Whether a protocol is waiting for [`Self::allow_all_spaces`].
    #[must_use]
    pub(crate) fn wants_all_spaces(&self) -> bool {
        self.inner.all_spaces_wanted.load(Ordering::Relaxed) && !self.inner.all_spaces.load(Ordering::Relaxed)
    }

    /// Checks that a key space is enabled, and requests it if not. A protocol should call this at startup, before its first
    /// client.
    ///
    /// # Errors
    /// [`ClaimError::NotYet`].
    pub fn may_claim(&self, space: KeySpace) -> Result<(), ClaimError> {
        if space == KeySpace::Derp || self.inner.all_spaces.load(Ordering::Relaxed) {
            return Ok(());
        }
        self.inner.all_spaces_wanted.store(true, Ordering::Relaxed);
        Err(ClaimError::NotYet(space))
    }

    /// The process that writes this log.
    #[must_use]
    pub fn identity(&self) -> LogIdentity {
        self.inner.identity
    }

    /// Claims `key` for this node. `now_us` is the wall time in microseconds since the Unix epoch.
    ///
    /// If the key is already claimed, it gets a new rank. The new claim and the release of the old one are appended together.
    ///
    /// # Errors
    /// [`ClaimError`].
    pub fn claim(&self, key: ClaimKey, home: bool, now_us: u64) -> Result<Rank, ClaimError> {
        self.claim_as(key, home, false, now_us)
    }

    /// As [`Self::claim`], for a client of an upstream derper that this node watches.
    ///
    /// # Errors
    /// [`ClaimError`].
    pub fn claim_behind_derper(&self, client: NodePublic, now_us: u64) -> Result<Rank, ClaimError> {
        self.claim_as(client.into(), false, true, now_us)
    }

    fn claim_as(&self, key: ClaimKey, home: bool, behind_derper: bool, now_us: u64) -> Result<Rank, ClaimError> {
        self.may_claim(key.space())?;
        let clock_us = {
            let mut state = self.inner.state.lock();
            if state.counts[key.space()] >= claims_max(key.space()) && !state.claims.contains_key(&key) {
                return Err(ClaimError::Full(key.space()));
            }
            let clock_us = self.mint(now_us);
            state.claim(key, OwnClaim { clock_us, home, behind_derper });
            clock_us
        };
        self.publish();
        Ok(self.rank(clock_us))
    }

    /// Sets the home flag of a claim, which gets a new rank if the flag changes. Returns `None` if the key is not claimed.
    pub fn set_home(&self, key: ClaimKey, home: bool, now_us: u64) -> Option<Rank> {
        let clock_us = {
            let mut state = self.inner.state.lock();
            let held = *state.claims.get(&key)?;
            if held.home == home {
                return Some(self.rank(held.clock_us));
            }
            let clock_us = self.mint(now_us);
            state.claim(key, OwnClaim { clock_us, home, ..held });
            clock_us
        };
        self.publish();
        Some(self.rank(clock_us))
    }

    /// Releases the claim with exactly this rank, and returns whether it existed. `clean` means that the client closed the
    /// connection.
    pub fn release(&self, key: ClaimKey, rank: Rank, clean: bool) -> bool {
        {
            let mut state = self.inner.state.lock();
            let Some(held) = state.claims.get(&key).copied().filter(|held| held.clock_us == rank.clock_us) else {
                return false;
            };
            state.claims.remove(&key);
            state.append_release(key, held, clean);
        }
        self.publish();
        true
    }

    /// The last sequence number, or 0 if the log is empty.
    #[must_use]
    pub fn last_seq(&self) -> u64 {
        *self.inner.last_seq.borrow()
    }

    /// The number of current claims.
    #[must_use]
    pub fn len(&self) -> usize {
        self.inner.state.lock().claims.len()
    }

    /// The rank of the claim on `key`, if it is held.
    #[must_use]
    pub fn rank_of(&self, key: &ClaimKey) -> Option<Rank> {
        let clock_us = self.inner.state.lock().claims.get(key)?.clock_us;
        Some(self.rank(clock_us))
    }

    /// The number of DERP clients connected to this node itself, excluding those behind a derper.
    #[must_use]
    pub fn clients(&self) -> usize {
        let state = self.inner.state.lock();
        state.counts[KeySpace::Derp] - state.behind_derpers
    }

    /// Whether no claim is held.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Subscribes to the last sequence number, which is updated after every write.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.inner.last_seq.subscribe()
    }

    /// Returns as many operations from `seq` onwards as fit into `max_bytes` when packed, but at least one if any exist.
    ///
    /// # Errors
    /// [`TooOld`] if `seq` is neither in the ring buffer nor the next sequence number.
    pub fn ops_from(&self, seq: u64, max_bytes: usize) -> Result<Batch, TooOld> {
        let state = self.inner.state.lock();
        let oldest = state.oldest();
        if seq < oldest || seq > state.seq + 1 {
            return Err(TooOld { asked: seq, oldest });
        }
        let skip = usize::try_from(seq - oldest).unwrap_or(usize::MAX);
        let ops = state.ring.iter().skip(skip).take((max_bytes / PACKED_OP_LEN).max(1)).copied().collect();
        Ok(Batch { first_seq: seq, ops })
    }

    /// Returns all current claims. Readers share one snapshot until the next operation.
    #[must_use]
    pub fn snapshot(&self) -> OwnerSnapshot {
        let mut state = self.inner.state.lock();
        if let Some(snapshot) = &state.snapshot {
            return snapshot.clone();
        }
        let packed = pack_log(state.claims.iter().map(|(key, held)| held.claim(*key)));
        let snapshot = OwnerSnapshot { seq: state.seq, packed };
        state.snapshot = Some(snapshot.clone());
        snapshot
    }

    /// Assigns a timestamp. Must be called under the state lock, so that a key's ranks ascend in the log.
    fn mint(&self, now_us: u64) -> u64 {
        self.inner.view.clock().mint(now_us)
    }

    fn rank(&self, clock_us: u64) -> Rank {
        Rank { clock_us, node: self.inner.identity.node }
    }

    /// Applies the new operations to the local view. Safe to call concurrently, because the view skips sequence numbers that it
    /// has already applied.
    fn update_view(&self) {
        let view = &self.inner.view;
        loop {
            match self.ops_from(view.own_seq() + 1, VIEW_READ_MAX) {
                Ok(batch) if batch.ops.is_empty() => return,
                Ok(batch) => view.extend_own(batch.first_seq, &batch.ops),
                Err(TooOld { .. }) => {
                    let snapshot = self.snapshot();
                    view.replace_own(snapshot.seq, &snapshot.claims());
                }
            }
        }
    }

    /// Updates the local view, then wakes the readers.
    fn publish(&self) {
        self.update_view();
        let seq = self.inner.state.lock().seq;
        self.inner.last_seq.send_if_modified(|last| {
            let changed = seq > *last;
            *last = seq.max(*last);
            changed
        });
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use causeway_proto::id::RegionId;

    const OWN: NodeId = NodeId(7);

    fn key(n: u64) -> ClaimKey {
        let mut key = [0; 32];
        key[..8].copy_from_slice(&n.to_be_bytes());
        ClaimKey::new(KeySpace::Derp, key)
    }

    fn log() -> (OwnerLog, Arc<PresenceView>) {
        let view = Arc::new(PresenceView::new(OWN, RegionId(1)));
        (OwnerLog::new(OWN, Epoch(1), BootId([1; 16]), Arc::clone(&view)), view)
    }

    #[test]
    fn a_change_of_home_is_a_claim_and_the_release_of_the_old_in_one_batch() {
        let (log, view) = log();
        let first = log.claim(key(1), false, 100).unwrap();
        assert_eq!(log.set_home(key(1), false, 200), Some(first), "no news, no new rank");
        let second = log.set_home(key(1), true, 50).unwrap();
        assert!(second > first);
        let ops = log.ops_from(2, usize::MAX).unwrap().ops;
        let claim = LogOp::Claim { key: key(1), clock_us: second.clock_us, home: true, behind_derper: false };
        assert_eq!(ops, [claim, LogOp::Release { key: key(1), clock_us: first.clock_us, clean: true }]);
        let own = view.claims(&key(1));
        assert_eq!((own.len(), own[0].rank, own[0].home), (1, second, true));
        assert_eq!(log.set_home(key(2), true, 1), None);
    }

    #[test]
    fn a_release_ends_exactly_its_rank() {
        let (log, view) = log();
        let old = log.claim(key(1), false, 1).unwrap();
        let new = log.claim(key(1), false, 1).unwrap();
        assert!(!log.release(key(1), old, true), "it was replaced");
        assert!(view.has_valid_claim(&key(1)));
        assert!(log.release(key(1), new, true));
        assert!(!log.release(key(1), new, true));
        assert!(!view.has_valid_claim(&key(1)) && log.is_empty());
        assert_eq!(log.last_seq(), 4);
    }

    #[test]
    fn a_rank_exceeds_the_best_known_for_the_key() {
        let (log, view) = log();
        let (node, epoch) = (NodeId(8), Epoch(1));
        let now = std::time::Instant::now();
        view.ingest_watch(node, epoch, super::super::WatchInput::Hello { boot_id: BootId([2; 16]) }, now).unwrap();
        let ahead = LogOp::Claim { key: key(1), clock_us: 5_000, home: true, behind_derper: false };
        view.ingest_watch(node, epoch, super::super::WatchInput::Delta { first_seq: 1, ops: vec![ahead] }, now).unwrap();
        assert_eq!(log.claim(key(1), false, 100).unwrap().clock_us, 5_001);
    }

    #[test]
    fn readers_resume_within_the_ring_and_take_a_snapshot_beyond_it() {
        let (log, _) = log();
        assert_eq!(log.ops_from(1, 1), Ok(Batch { first_seq: 1, ops: Vec::new() }));
        assert_eq!(log.ops_from(2, 1), Err(TooOld { asked: 2, oldest: 1 }), "nothing is known of the future");
        let mut updates = log.subscribe();
        for n in 0..=RING_OPS_MAX as u64 {
            log.claim(key(n % 10), false, n).unwrap();
        }
        assert!(updates.has_changed().unwrap());
        let last = *updates.borrow_and_update();
        let oldest = last + 1 - RING_OPS_MAX as u64;
        assert_eq!(log.ops_from(oldest - 1, 1), Err(TooOld { asked: oldest - 1, oldest }));
        assert_eq!(log.ops_from(oldest, 3 * PACKED_OP_LEN + 1).unwrap().ops.len(), 3);
        let snapshot = log.snapshot();
        assert_eq!((snapshot.seq, snapshot.claims().len()), (last, 10));
        assert_eq!(snapshot.packed.as_ptr(), log.snapshot().packed.as_ptr(), "readers share it");
    }

    #[test]
    fn a_node_holds_a_bounded_number_of_claims() {
        let (log, _) = log();
        for n in 0..claims_max(KeySpace::Derp) as u64 {
            log.claim(key(n), false, 1).unwrap();
        }
        assert_eq!(log.claim(key(u64::MAX), false, 1), Err(ClaimError::Full(KeySpace::Derp)));
        let rank = log.claim(key(0), true, 1).unwrap();
        assert!(log.release(key(0), rank, false));
        assert!(log.claim(key(u64::MAX), false, 1).is_ok());
    }

    #[test]
    fn a_space_that_is_full_or_not_yet_allowed_refuses_nobody_in_another() {
        let (log, view) = log();
        let id = |n: usize| ClaimKey::connection_id(n.to_be_bytes());
        assert_eq!(log.claim(id(0), false, 1), Err(ClaimError::NotYet(KeySpace::ConnectionId)));
        assert!(log.wants_all_spaces() && log.is_empty());
        log.allow_all_spaces();
        let max = claims_max(KeySpace::ConnectionId);
        assert!(max > claims_max(KeySpace::Derp) && !log.wants_all_spaces());
        for n in 0..max {
            log.claim(id(n), false, 1).unwrap();
        }
        assert_eq!(log.claim(id(max), false, 1), Err(ClaimError::Full(KeySpace::ConnectionId)));
        log.claim(key(1), true, 1).unwrap();
        log.claim(ClaimKey::session([1; 8]), true, 1).unwrap();
        let counts = KeySpace::ALL.iter().map(|space| view.count(*space).claims);
        assert_eq!(counts.collect::<Vec<_>>(), [1, 0, 1, max]);
    }

    #[test]
    fn concurrent_changes_leave_view_and_log_equal_and_ranks_ascending() {
        let (log, view) = log();
        std::thread::scope(|scope| {
            for thread in 0..4u64 {
                let log = log.clone();
                scope.spawn(move || {
                    for n in 0..400 {
                        let rank = log.claim(key((n + thread) % 5), n % 2 == 0, n).unwrap();
                        if n % 3 == 0 {
                            log.release(key((n + thread) % 5), rank, false);
                        }
                    }
                });
            }
        });
        let mut last = [0; 5];
        for op in log.ops_from(1, usize::MAX).unwrap().ops {
            if let LogOp::Claim { key, clock_us, .. } = op {
                let last = &mut last[usize::from(key.bytes()[7])];
                assert!(clock_us > *last, "ranks of a key ascend in the log");
                *last = clock_us;
            }
        }
        let held = log.snapshot().claims();
        let mut seen = Vec::new();
        view.for_each(KeySpace::Derp, |key, claims| seen.push((key, claims[0].rank.clock_us)));
        seen.sort_unstable();
        assert_eq!(seen, held.iter().map(|op| (*op.key(), op.clock_us())).collect::<Vec<_>>());
        assert_eq!(view.cursor(OWN).next_seq, log.last_seq() + 1);
    }
}
