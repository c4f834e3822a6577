//! Tracks who gets a PeerGone: every connection that was sent a packet from that peer (`derp.md` section 5.6).
//!
//! A connection's writer subscribes on the first packet from a source. It forgets the source when it writes the PeerGone, so it
//! subscribes again if the source returns.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use causeway_proto::derp::frame::{Frame, PeerGoneReason};
use causeway_proto::key::NodePublic;
use parking_lot::Mutex;

use super::connection::ClientConnection;

/// The most peers tracked per connection. Beyond it, the least recently seen are forgotten.
pub(crate) const TRACKED_PEERS_MAX: usize = 4_096;

/// The number of locks in the index. Sharding keeps the writers of different connections from contending for one lock.
const SHARDS: usize = 64;

type Subscribers = HashMap<u64, Arc<ClientConnection>>;

/// Maps each source to the connections to notify when it disconnects.
#[derive(Debug)]
pub(crate) struct PeerGoneIndex {
    hasher: RandomState,
    shards: Vec<Mutex<HashMap<NodePublic, Subscribers>>>,
}

impl Default for PeerGoneIndex {
    fn default() -> Self {
        Self { hasher: RandomState::new(), shards: (0..SHARDS).map(|_| Mutex::default()).collect() }
    }
}

impl PeerGoneIndex {
    fn shard(&self, source: &NodePublic) -> &Mutex<HashMap<NodePublic, Subscribers>> {
        &self.shards[self.hasher.hash_one(source) as usize % SHARDS]
    }

    fn subscribe(&self, source: NodePublic, connection: &Arc<ClientConnection>) {
        self.shard(&source).lock().entry(source).or_default().insert(connection.id, Arc::clone(connection));
    }

    fn unsubscribe(&self, source: &NodePublic, connection: u64) {
        let mut shard = self.shard(source).lock();
        if let Some(subscribers) = shard.get_mut(source) {
            subscribers.remove(&connection);
            if subscribers.is_empty() {
                shard.remove(source);
            }
        }
    }

    /// Sends PeerGone to every subscriber of `source`, and unsubscribes them.
    pub(crate) fn peer_gone(&self, source: NodePublic) {
        let subscribers = self.shard(&source).lock().remove(&source).unwrap_or_default();
        for connection in subscribers.values() {
            let frame = |peer| Frame::PeerGone { peer, reason: PeerGoneReason::Disconnected };
            if connection.facts.is_derper {
                // A watcher needs it in order with PeerPresent. A connection that refuses the frame is closed.
                let _refused = connection.send(frame(source));
            } else {
                connection.outbox.push_departure(source, frame);
            }
        }
    }

    /// Every source that has a subscriber.
    #[must_use]
    pub(crate) fn sources(&self) -> Vec<NodePublic> {
        self.shards.iter().flat_map(|shard| shard.lock().keys().copied().collect::<Vec<_>>()).collect()
    }
}

/// The subscriptions of one connection, owned by its writer. Two generations approximate LRU.
#[derive(Debug)]
pub(crate) struct TrackedPeers {
    index: Arc<PeerGoneIndex>,
    connection: Arc<ClientConnection>,
    last: Option<NodePublic>,
    /// The recent and the older generation. Allocated at the first packet.
    generations: Option<Box<[HashSet<NodePublic>; 2]>>,
}

impl TrackedPeers {
    pub(crate) fn new(index: Arc<PeerGoneIndex>, connection: Arc<ClientConnection>) -> Self {
        Self { index, connection, last: None, generations: None }
    }

    /// Records that a packet from `source` is being written.
    pub(crate) fn written(&mut self, source: NodePublic) {
        if self.last == Some(source) {
            return;
        }
        self.last = Some(source);
        let [recent, older] = &mut **self.generations.get_or_insert_default();
        if !recent.insert(source) {
            return;
        }
        if !older.remove(&source) {
            self.connection.traffic.note_sender(&source);
            self.index.subscribe(source, &self.connection);
        }
        if recent.len() >= TRACKED_PEERS_MAX / 2 {
            let forgotten = std::mem::replace(older, std::mem::take(recent));
            forgotten.iter().for_each(|source| self.index.unsubscribe(source, self.connection.id));
        }
    }

    /// Records that a PeerGone for `source` is being written.
    pub(crate) fn gone(&mut self, source: &NodePublic) {
        self.last = None;
        for generation in self.generations.as_deref_mut().into_iter().flatten() {
            generation.remove(source);
        }
    }

    /// Ends all subscriptions.
    pub(crate) fn clear(&mut self) {
        self.last = None;
        for source in self.generations.take().into_iter().flat_map(|generations| *generations).flatten() {
            self.index.unsubscribe(&source, self.connection.id);
        }
    }
}

impl Drop for TrackedPeers {
    fn drop(&mut self) {
        self.clear();
    }
}
