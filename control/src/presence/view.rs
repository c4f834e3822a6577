//! This node's routing table: for each key, the claims in the longest known prefix of every owner's log.
//!
//! Operations arrive over watch streams, through Raft, relayed by peers and from the local log. One is applied only if its
//! sequence number is new for its owner, so it does not matter which path delivers it first. Lookups do not take the write lock,
//! which serialises the writers.

mod change;
mod claims;
mod counts;
mod entry;
mod event;
pub mod feed;
mod from_relay;
mod from_table;
mod from_watch;
mod hidden;
mod input;
mod owner;
mod return_routes;
mod sweep;
mod write;
mod writer;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use arc_swap::ArcSwap;
use causeway_proto::id::{BootId, Epoch, NodeId, RegionId};
use causeway_proto::key::NodePublic;
use causeway_proto::key_hash::KeyHash;
use causeway_proto::presence::{ClaimKey, KeySpace, Rank};
use parking_lot::Mutex;
use tokio::sync::{Notify, broadcast, watch};

use super::clock::HybridClock;
use super::prefer::{Candidate, Validity};
use super::spaces::PerSpace;

use claims::{Claim, Claims};
pub use counts::PresenceCounts;
use entry::{OwnerEntry, any_valid};
pub use event::{EventBatch, PresenceEvent};
use hidden::Hidden;
pub use input::{IngestError, WatchInput};
use owner::Owner;
use return_routes::ReturnRoutes;
use writer::Writer;

/// How many event batches a subscriber may lag. Beyond that, it must look up its keys again.
pub(crate) const EVENT_BATCHES_MAX: usize = 1024;

/// The known position in an owner's log, from which a follower resumes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Cursor {
    /// The highest known epoch, or 0.
    pub epoch: Epoch,
    /// Its process.
    pub boot_id: BootId,
    /// The first unknown sequence number, or 0 if a snapshot is needed.
    pub next_seq: u64,
}

/// The state of an owner, for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnerStatus {
    /// The node.
    pub node: NodeId,
    /// Its region, if known.
    pub region: Option<RegionId>,
    /// Its highest known epoch, or 0.
    pub epoch: Epoch,
    /// The process of that epoch.
    pub boot_id: BootId,
    /// The last known sequence number of its log.
    pub seq: u64,
    /// Whether its claims are valid here, and why.
    pub validity: Validity,
    /// Whether Raft has fenced its epoch.
    pub fenced: bool,
    /// The number of its known claims in each key space.
    pub claims: PerSpace<usize>,
    /// When the last message arrived on its watch stream.
    pub last_heard: Option<Instant>,
    /// The nodes that it reported as reachable in its last heartbeat.
    pub hears: Arc<[NodeId]>,
}

/// Presence as this node knows it.
#[derive(Debug)]
pub struct PresenceView {
    own: NodeId,
    region: RegionId,
    /// One map per key space, so that the other spaces do not slow down lookups of DERP clients.
    claims: PerSpace<papaya::HashMap<[u8; 32], Claims, KeyHash>>,
    owners: ArcSwap<Vec<OwnerEntry>>,
    hidden: Hidden,
    return_routes: ReturnRoutes,
    writer: Mutex<Writer>,
    /// Held during [`Self::sweep`].
    sweeping: Mutex<()>,
    sweep_needed: Notify,
    clock: HybridClock,
    events: broadcast::Sender<EventBatch>,
    live: watch::Sender<Arc<[NodeId]>>,
    superseded: watch::Sender<Option<Epoch>>,
}

impl PresenceView {
    /// Creates an empty view for the node `own` in `region`.
    #[must_use]
    pub fn new(own: NodeId, region: RegionId) -> Self {
        let view = Self {
            own,
            region,
            claims: PerSpace::from_fn(|_| papaya::HashMap::with_hasher(KeyHash::new())),
            owners: ArcSwap::default(),
            hidden: Hidden::default(),
            return_routes: ReturnRoutes::new(),
            writer: Mutex::default(),
            sweeping: Mutex::default(),
            sweep_needed: Notify::new(),
            clock: HybridClock::default(),
            events: broadcast::channel(EVENT_BATCHES_MAX).0,
            live: watch::channel(Arc::default()).0,
            superseded: watch::channel(None).0,
        };
        view.set_region(own, region);
        view
    }

    /// This node.
    #[must_use]
    pub const fn own(&self) -> NodeId {
        self.own
    }

    /// The clock that assigns this node's ranks. It has observed every rank in the view.
    #[must_use]
    pub const fn clock(&self) -> &HybridClock {
        &self.clock
    }

    /// The most preferred usable claim of another node, ignoring nodes for which `excluded` returns `true`.
    pub fn prefer(&self, key: &ClaimKey, excluded: &dyn Fn(NodeId) -> bool) -> Option<Candidate> {
        let claims = self.claims[key.space()].pin();
        let claims = claims.get(key.bytes())?.as_slice();
        // Load the owners after the claims, so that the list includes the owner of every claim.
        let owners = self.owners.load();
        claims
            .iter()
            .filter_map(|claim| self.candidate(&owners, key, claim))
            .filter(|candidate| candidate.node != self.own && candidate.is_usable() && !excluded(candidate.node))
            .max_by_key(Candidate::preference)
    }

    /// All claims on a key, most preferred first, including this node's own and invalid ones.
    #[must_use]
    pub fn claims(&self, key: &ClaimKey) -> Vec<Candidate> {
        let claims = self.claims[key.space()].pin();
        let Some(claims) = claims.get(key.bytes()) else { return Vec::new() };
        self.candidates(&self.owners.load(), key, claims)
    }

    /// Whether any node, including this one, has a valid claim on the key.
    #[must_use]
    pub fn has_valid_claim(&self, key: &ClaimKey) -> bool {
        let claims = self.claims[key.space()].pin();
        let Some(claims) = claims.get(key.bytes()) else { return false };
        any_valid(&self.owners.load(), claims.as_slice())
    }

    /// Records that `node` forwarded a packet from `client`, whose claim may still be in transit. Called for every such packet.
    pub fn saw(&self, client: &NodePublic, node: NodeId, now: impl FnOnce() -> Instant) {
        self.return_routes.learn(client, node, now);
    }

    /// The node that recently forwarded packets from `client`, unless it has since released the key or reported it
    /// stale. Use it only if the key has no valid claim.
    #[must_use]
    pub fn seen_at(&self, client: &NodePublic, now: Instant) -> Option<NodeId> {
        self.return_routes.find(client, now).filter(|node| *node != self.own)
    }

    /// Hides the claim with this `rank`, which its owner has reported as stale, until the owner's log advances.
    pub fn hide(&self, key: ClaimKey, rank: Rank) {
        self.return_routes.forget(&key, rank.node);
        let owners = self.owners.load();
        let Some(slot) = owners.iter().position(|owner| owner.node == rank.node && !owner.retired) else { return };
        let claims = self.claims[key.space()].pin();
        let known = claims.get(key.bytes()).is_some_and(|claims| {
            claims.as_slice().iter().any(|claim| usize::from(claim.owner) == slot && claim.clock_us == rank.clock_us)
        });
        if known && rank.node != self.own {
            self.hidden.hide(key, rank, owners[slot].seq.load(Ordering::Relaxed));
        }
    }

    /// Whether the node's watch stream is live here.
    #[must_use]
    pub fn hears(&self, node: NodeId) -> bool {
        self.owners.load().iter().any(|owner| owner.node == node && owner.validity.is_heard())
    }

    /// As [`Self::hears`], unless a heartbeat is overdue.
    #[must_use]
    pub fn hears_on_time(&self, node: NodeId) -> bool {
        self.owners.load().iter().any(|owner| owner.node == node && owner.validity == Validity::Live)
    }

    /// The live peers that report `node` as reachable, and so can forward packets to it. Sorted by node id.
    #[must_use]
    pub(crate) fn heard_by(&self, node: NodeId) -> Vec<NodeId> {
        let owners = self.owners.load();
        let hears = owners.iter().filter(|peer| peer.hears.binary_search(&node).is_ok());
        let mut peers: Vec<NodeId> = hears.map(|peer| peer.node).collect();
        peers.sort_unstable();
        peers
    }

    /// Subscribes to future events. A subscriber that lags by `EVENT_BATCHES_MAX` batches must look up its keys again.
    #[must_use]
    pub fn subscribe(&self) -> broadcast::Receiver<EventBatch> {
        self.events.subscribe()
    }

    /// The nodes whose watch stream is live here, sorted. Heartbeats advertise them to peers.
    #[must_use]
    pub fn live_nodes(&self) -> watch::Receiver<Arc<[NodeId]>> {
        self.live.subscribe()
    }

    /// Set once a higher epoch of this node is known. The process must then stop.
    #[must_use]
    pub(crate) fn superseded(&self) -> watch::Receiver<Option<Epoch>> {
        self.superseded.subscribe()
    }

    /// Calls `each` with every key of a space, in no particular order, and its claims, most preferred first.
    pub fn for_each(&self, space: KeySpace, mut each: impl FnMut(ClaimKey, Vec<Candidate>)) {
        for (bytes, claims) in &self.claims[space].pin() {
            let key = ClaimKey::new(space, *bytes);
            let candidates = self.candidates(&self.owners.load(), &key, claims);
            if !candidates.is_empty() {
                each(key, candidates);
            }
        }
    }

    /// Up to `limit` keys of a space that have a `wanted` claim, in no particular order. Stops scanning at the limit.
    pub fn find_keys(&self, space: KeySpace, limit: usize, wanted: impl Fn(&Candidate) -> bool) -> Vec<ClaimKey> {
        let is_wanted = |(key, claims): &(ClaimKey, &Claims)| {
            let owners = self.owners.load();
            claims.as_slice().iter().filter_map(|claim| self.candidate(&owners, key, claim)).any(|claim| wanted(&claim))
        };
        let table = self.claims[space].pin();
        let entries = table.iter().map(|(bytes, claims)| (ClaimKey::new(space, *bytes), claims));
        entries.filter(is_wanted).map(|(key, _)| key).take(limit).collect()
    }

    /// The state of every known node, sorted by node id.
    #[must_use]
    pub fn owners(&self) -> Vec<OwnerStatus> {
        let writer = self.writer.lock();
        let status = |owner: &Owner| OwnerStatus {
            node: owner.node,
            region: owner.region,
            epoch: owner.epoch,
            boot_id: owner.boot_id,
            seq: owner.seq(),
            validity: writer.validity(self.own, owner),
            fenced: owner.is_fenced(),
            claims: owner.claims(),
            last_heard: owner.last_heard,
            hears: Arc::clone(&owner.hears),
        };
        writer.slots.values().map(|slot| status(&writer.owners[*slot])).collect()
    }

    /// The known position in the node's log.
    #[must_use]
    pub fn cursor(&self, node: NodeId) -> Cursor {
        let writer = self.writer.lock();
        let Some(owner) = writer.slots.get(&node).map(|slot| &writer.owners[*slot]) else { return Cursor::default() };
        let next_seq = if owner.incomplete || owner.epoch == Epoch(0) { 0 } else { owner.seq() + 1 };
        Cursor { epoch: owner.epoch, boot_id: owner.boot_id, next_seq }
    }

    fn candidate(&self, owners: &[OwnerEntry], key: &ClaimKey, claim: &Claim) -> Option<Candidate> {
        let owner = owners.get(usize::from(claim.owner)).filter(|owner| !owner.retired)?;
        let rank = Rank { clock_us: claim.clock_us, node: owner.node };
        Some(Candidate {
            node: owner.node,
            rank,
            home: claim.home,
            behind_derper: claim.behind_derper,
            epoch: owner.epoch,
            validity: owner.validity,
            own_region: owner.region == Some(self.region),
            hidden: self.hidden.hides(key, rank, owner.seq.load(Ordering::Relaxed)),
        })
    }

    fn candidates(&self, owners: &[OwnerEntry], key: &ClaimKey, claims: &Claims) -> Vec<Candidate> {
        let mut candidates: Vec<_> = claims.as_slice().iter().filter_map(|claim| self.candidate(owners, key, claim)).collect();
        candidates.sort_unstable_by_key(|candidate| std::cmp::Reverse(candidate.preference()));
        candidates
    }
}

#[cfg(test)]
mod tests;
