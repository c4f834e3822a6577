//! Drained clients that are reconnecting to another node.
//!
//! This node keeps claiming each key and holds its packets until the client has reconnected. The claim lasts a little longer,
//! because senders learn of the new node with a delay.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use causeway_proto::derp::frame::Frame;
use causeway_proto::key::NodePublic;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::Delivery;
use crate::dataplane::forward::{Neighbour, PacketForwarder, Verdict};
use crate::dataplane::pump::queues::{Outbox, PumpShared, QueueLimits};

/// The longest expected time from a disconnect to the next login, which is the maximum backoff of Tailscale clients.
pub(super) const RECONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The time from the new login until every node routes packets there.
pub(super) const PROPAGATION_DELAY: Duration = Duration::from_secs(1);

/// The packets held for a reconnecting client. This queue has no writer.
pub(super) type Kept = Outbox<Frame, Delivery>;

struct Client {
    /// `None` once the client has reconnected.
    kept: Option<Kept>,
    /// Whether the client's last local connection has closed, so that only this entry keeps the key claimed.
    has_left: bool,
    /// When the entry expires.
    due: Instant,
}

/// A packet that was not held.
#[derive(Debug)]
pub(crate) struct NotKept {
    /// The packet.
    pub packet: Delivery,
    /// The client has just reconnected elsewhere, which the sender did not know yet.
    pub has_arrived: bool,
}

#[derive(Default)]
struct Clients {
    by_key: HashMap<NodePublic, Client>,
    due: BTreeSet<(Instant, NodePublic)>,
}

impl Clients {
    fn set_due(&mut self, key: NodePublic, due: Instant) {
        let Some(client) = self.by_key.get_mut(&key) else { return };
        self.due.remove(&(client.due, key));
        client.due = due;
        self.due.insert((due, key));
    }
}

/// An expired entry.
pub(super) struct Expired {
    pub(super) key: NodePublic,
    /// The held packets, if the client never reconnected.
    pub(super) kept: Option<Kept>,
    pub(super) has_left: bool,
}

/// The drained clients of a node.
#[derive(Default)]
pub(super) struct Departed {
    clients: Mutex<Clients>,
    /// Lets the packet path skip the lock while the table is empty.
    has_some: AtomicBool,
    reconnecting: watch::Sender<usize>,
}

impl std::fmt::Debug for Departed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Departed").field("on_the_way", &*self.reconnecting.borrow()).finish_non_exhaustive()
    }
}

impl Departed {
    /// Starts holding packets for a client that was told to reconnect.
    pub(super) fn add(&self, key: NodePublic, limits: QueueLimits, pump: &PumpShared, now: Instant) {
        let mut clients = self.clients.lock();
        let due = now + RECONNECT_TIMEOUT;
        let client = clients.by_key.entry(key).or_insert(Client { kept: None, has_left: false, due });
        if client.kept.is_none() {
            let kept = Outbox::new(limits, Neighbour::Client, pump.clone());
            kept.pause();
            client.kept = Some(kept);
            clients.set_due(key, due);
            self.has_some.store(true, Ordering::Relaxed);
            self.reconnecting.send_modify(|count| *count += 1);
        }
    }

    /// Records that the last local connection of `key` closed. Returns false if the client was not drained.
    pub(super) fn left(&self, key: &NodePublic) -> bool {
        self.clients.lock().by_key.get_mut(key).map(|client| client.has_left = true).is_some()
    }

    pub(super) fn contains(&self, key: &NodePublic) -> bool {
        self.has_some.load(Ordering::Relaxed) && self.clients.lock().by_key.contains_key(key)
    }

    /// Holds a packet for a reconnecting client.
    ///
    /// # Errors
    /// Returns the packet if its destination is not reconnecting.
    pub(super) fn keep(&self, packet: Delivery) -> Result<(), NotKept> {
        if !self.has_some.load(Ordering::Relaxed) {
            return Err(NotKept { packet, has_arrived: false });
        }
        match self.clients.lock().by_key.get(&packet.packet.dst).map(|client| &client.kept) {
            None => Err(NotKept { packet, has_arrived: false }),
            Some(None) => Err(NotKept { packet, has_arrived: true }),
            Some(Some(kept)) => match kept.forward(packet) {
                // A full queue has counted the drop.
                Verdict::Queued | Verdict::Dropped(_) => Ok(()),
                Verdict::NotHere(packet) | Verdict::LinkDown(packet) => Err(NotKept { packet, has_arrived: false }),
            },
        }
    }

    /// Records that the client has reconnected, and returns the packets held for it.
    pub(super) fn arrived(&self, key: &NodePublic, now: Instant) -> Option<Kept> {
        if !self.has_some.load(Ordering::Relaxed) {
            return None;
        }
        let mut clients = self.clients.lock();
        let kept = clients.by_key.get_mut(key)?.kept.take()?;
        clients.set_due(*key, now + PROPAGATION_DELAY);
        self.reconnecting.send_modify(|count| *count -= 1);
        Some(kept)
    }

    /// Removes and returns the expired entries.
    pub(super) fn forget(&self, now: Instant) -> Vec<Expired> {
        let mut clients = self.clients.lock();
        let mut forgotten = Vec::new();
        while let Some((_, key)) = clients.due.first().copied().filter(|(due, _)| *due <= now) {
            clients.due.pop_first();
            let Some(Client { kept, has_left, .. }) = clients.by_key.remove(&key) else { continue };
            forgotten.push(Expired { key, kept, has_left });
        }
        self.has_some.store(!clients.by_key.is_empty(), Ordering::Relaxed);
        let late = forgotten.iter().filter(|forgotten| forgotten.kept.is_some()).count();
        self.reconnecting.send_modify(|count| *count -= late);
        forgotten
    }

    /// The number of keys that only this table keeps claimed.
    pub(super) fn claimed(&self) -> usize {
        self.clients.lock().by_key.values().filter(|client| client.has_left).count()
    }

    /// Waits until the next entry expires. Cancel safe.
    pub(super) async fn due(&self) {
        let mut reconnecting = self.reconnecting.subscribe();
        loop {
            let first = self.clients.lock().due.first().map(|(due, _)| *due);
            let first_is_due = async {
                match first {
                    Some(due) => tokio::time::sleep_until(due.into()).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = first_is_due => return,
                // Cannot fail: `self` owns the sender.
                changed = reconnecting.changed() => drop(changed),
            }
        }
    }

    /// Waits until every client has reconnected or expired. Cancel safe.
    pub(super) async fn all_arrived(&self) {
        drop(self.reconnecting.subscribe().wait_for(|count| *count == 0).await);
    }
}
