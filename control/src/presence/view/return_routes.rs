//! Return routes learnt from packets: a node that forwards a client's packet holds that client.
//!
//! Packets and claims travel over different connections, so a new client's first packet can overtake its claim, and a reply would
//! have no route. The cache is used only for keys without a valid claim. An entry is removed as soon as its node releases
//! the key or reports it stale. A claim leaves it in place: the router reads both without a lock, and could otherwise miss both.

use std::hash::BuildHasher;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use causeway_proto::id::NodeId;
use causeway_proto::key::NodePublic;
use causeway_proto::key_hash::KeyHash;
use causeway_proto::presence::ClaimKey;
use causeway_proto::time::whole_ms;

/// How long a return route is used. A claim that is in transit arrives within this time.
pub(super) const RETURN_ROUTE_TTL: Duration = Duration::from_secs(10);

/// The number of entries in the cache. A colliding key overwrites an entry, which is acceptable because most are needed only for
/// milliseconds.
const SLOTS: usize = 4_096;

/// One entry, written without a lock. If the stores of two writers interleave, the entry matches no key.
#[derive(Debug, Default)]
struct Slot {
    /// The hash of the key, XORed with the node id.
    tag: AtomicU64,
    node: AtomicU64,
    /// When the entry was written, in milliseconds since [`ReturnRoutes::since`].
    at_ms: AtomicU64,
}

/// A direct-mapped cache from client keys to the node that last forwarded their packets.
#[derive(Debug)]
pub(super) struct ReturnRoutes {
    /// When the first packet arrived.
    since: OnceLock<Instant>,
    hasher: KeyHash,
    slots: Box<[Slot]>,
}

impl ReturnRoutes {
    pub(super) fn new() -> Self {
        Self { since: OnceLock::new(), hasher: KeyHash::new(), slots: (0..SLOTS).map(|_| Slot::default()).collect() }
    }

    /// Records that `node` forwarded a packet from `key`.
    pub(super) fn learn(&self, key: &NodePublic, node: NodeId, now: impl FnOnce() -> Instant) {
        let (hash, slot) = self.slot(key);
        // The common case: one load per packet and no store, so the cache line stays shared.
        if slot.tag.load(Ordering::Relaxed) == hash ^ node.0 {
            return;
        }
        slot.node.store(node.0, Ordering::Relaxed);
        slot.at_ms.store(self.age_ms(now()), Ordering::Relaxed);
        slot.tag.store(hash ^ node.0, Ordering::Release);
    }

    /// The node that forwarded packets from `key`, unless the entry has expired.
    pub(super) fn find(&self, key: &NodePublic, now: Instant) -> Option<NodeId> {
        let (hash, slot) = self.slot(key);
        let tag = slot.tag.load(Ordering::Acquire);
        let node = slot.node.load(Ordering::Relaxed);
        if tag != hash ^ node {
            return None;
        }
        let age_ms = self.age_ms(now).saturating_sub(slot.at_ms.load(Ordering::Relaxed));
        if u128::from(age_ms) >= RETURN_ROUTE_TTL.as_millis() {
            // Clear the entry, so that the next packet renews it.
            slot.tag.store(0, Ordering::Relaxed);
            return None;
        }
        Some(NodeId(node))
    }

    /// Removes the entry for `key` if it names `node`, which has released the key or reported it stale.
    pub(super) fn forget(&self, key: &ClaimKey, node: NodeId) {
        let Some(client) = key.client() else { return };
        let (hash, slot) = self.slot(&client);
        if slot.tag.load(Ordering::Relaxed) == hash ^ node.0 {
            slot.tag.store(0, Ordering::Relaxed);
        }
    }

    fn slot(&self, key: &NodePublic) -> (u64, &Slot) {
        let hash = self.hasher.hash_one(key);
        (hash, &self.slots[hash as usize % SLOTS])
    }

    fn age_ms(&self, now: Instant) -> u64 {
        let since = *self.since.get_or_init(|| now);
        whole_ms(now.saturating_duration_since(since))
    }
}
