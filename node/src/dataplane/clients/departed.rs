//! Clients that this node lets go and that are on their way to another one. Until they are there the node goes on claiming them, and keeps
//! what comes for them; and for a moment longer, since whoever sends it here may not know yet.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use causeway_proto::derp::frame::Frame;
use causeway_proto::key::NodePublic;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::Delivery;
use crate::dataplane::forward::{Neighbour, PacketForwarder, Verdict};
use crate::dataplane::pump::lanes::{LaneLimits, Outbox, PumpShared};

/// From the end of a client's connection to its next login, at most: stock clients back off for as long.
pub(super) const ON_THE_WAY: Duration = Duration::from_secs(5);

/// From its arrival until every node sends its packets there.
pub(super) const KNOWN_AFTER: Duration = Duration::from_secs(1);

/// What came for a client on its way; nobody writes it.
pub(super) type Kept = Outbox<Frame, Delivery>;

struct Client {
    /// `None`: it has arrived.
    kept: Option<Kept>,
    /// Its last connection here has ended: that its key is claimed rests on this alone.
    has_left: bool,
    /// When it is forgotten.
    due: Instant,
}

/// A packet that is not kept.
#[derive(Debug)]
pub struct NotKept {
    /// It.
    pub packet: Delivery,
    /// Its client has just arrived elsewhere: whoever sent the packet here did not know yet.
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

/// Somebody whom this node waits for no longer.
pub(super) struct Forgotten {
    pub(super) key: NodePublic,
    /// What never found its client.
    pub(super) kept: Option<Kept>,
    pub(super) has_left: bool,
}

/// All of them.
#[derive(Default)]
pub(super) struct Departed {
    clients: Mutex<Clients>,
    /// What the packet path looks at first.
    has_some: AtomicBool,
    on_the_way: watch::Sender<usize>,
}

impl std::fmt::Debug for Departed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Departed").field("on_the_way", &*self.on_the_way.borrow()).finish_non_exhaustive()
    }
}

impl Departed {
    /// A client is asked to go.
    pub(super) fn add(&self, key: NodePublic, limits: LaneLimits, pump: &PumpShared, now: Instant) {
        let mut clients = self.clients.lock();
        let due = now + ON_THE_WAY;
        let client = clients.by_key.entry(key).or_insert(Client { kept: None, has_left: false, due });
        if client.kept.is_none() {
            let kept = Outbox::new(limits, Neighbour::Client, pump.clone());
            kept.pause();
            client.kept = Some(kept);
            clients.set_due(key, due);
            self.has_some.store(true, Ordering::Relaxed);
            self.on_the_way.send_modify(|count| *count += 1);
        }
    }

    /// Its last connection here has ended; false if it was not asked to go.
    pub(super) fn left(&self, key: &NodePublic) -> bool {
        self.clients.lock().by_key.get_mut(key).map(|client| client.has_left = true).is_some()
    }

    pub(super) fn contains(&self, key: &NodePublic) -> bool {
        self.has_some.load(Ordering::Relaxed) && self.clients.lock().by_key.contains_key(key)
    }

    /// Keeps a packet for a client that is on its way.
    ///
    /// # Errors
    /// The packet, if its client is not.
    pub(super) fn keep(&self, packet: Delivery) -> Result<(), NotKept> {
        if !self.has_some.load(Ordering::Relaxed) {
            return Err(NotKept { packet, has_arrived: false });
        }
        match self.clients.lock().by_key.get(&packet.packet.dst).map(|client| &client.kept) {
            None => Err(NotKept { packet, has_arrived: false }),
            Some(None) => Err(NotKept { packet, has_arrived: true }),
            Some(Some(kept)) => match kept.forward(packet) {
                // A lane that had no room has counted it.
                Verdict::Queued | Verdict::Dropped(_) => Ok(()),
                Verdict::NotHere(packet) | Verdict::LinkDown(packet) => Err(NotKept { packet, has_arrived: false }),
            },
        }
    }

    /// The client has arrived somewhere; what was kept for it.
    pub(super) fn arrived(&self, key: &NodePublic, now: Instant) -> Option<Kept> {
        if !self.has_some.load(Ordering::Relaxed) {
            return None;
        }
        let mut clients = self.clients.lock();
        let kept = clients.by_key.get_mut(key)?.kept.take()?;
        clients.set_due(*key, now + KNOWN_AFTER);
        self.on_the_way.send_modify(|count| *count -= 1);
        Some(kept)
    }

    /// Forgets those whose time is over.
    pub(super) fn forget(&self, now: Instant) -> Vec<Forgotten> {
        let mut clients = self.clients.lock();
        let mut forgotten = Vec::new();
        while let Some((_, key)) = clients.due.first().copied().filter(|(due, _)| *due <= now) {
            clients.due.pop_first();
            let Some(Client { kept, has_left, .. }) = clients.by_key.remove(&key) else { continue };
            forgotten.push(Forgotten { key, kept, has_left });
        }
        self.has_some.store(!clients.by_key.is_empty(), Ordering::Relaxed);
        let late = forgotten.iter().filter(|forgotten| forgotten.kept.is_some()).count();
        self.on_the_way.send_modify(|count| *count -= late);
        forgotten
    }

    /// Claims that rest on this alone.
    pub(super) fn claimed(&self) -> usize {
        self.clients.lock().by_key.values().filter(|client| client.has_left).count()
    }

    /// Returns when the next one is to be forgotten. Cancel safe.
    pub(super) async fn due(&self) {
        let mut on_the_way = self.on_the_way.subscribe();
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
                // The sender is this one's own.
                changed = on_the_way.changed() => drop(changed),
            }
        }
    }

    /// Returns when nobody is on the way any more. Cancel safe.
    pub(super) async fn all_arrived(&self) {
        drop(self.on_the_way.subscribe().wait_for(|count| *count == 0).await);
    }
}
