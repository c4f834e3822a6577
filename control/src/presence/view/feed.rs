//! A feed of changes from which a consumer mirrors the view's valid claims. The operator API serves it as `WatchPresence`.
//!
//! The valid claims change in only two places, and both report to `Subscribers` under the write lock: an operation is applied to
//! a valid owner, or new owner state is published. The feed lists an owner's claims by reading the view, which may by then be ahead
//! of the queue. That is safe, because every later change of those claims is still in the queue.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use causeway_proto::id::NodeId;
use causeway_proto::presence::{ClaimKey, KeySpace, Rank};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::PresenceView;
use super::entry::OwnerEntry;
use crate::presence::prefer::Candidate;

/// Which claims a feed covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// All claims in a key space.
    Space(KeySpace),
    /// The claims on one key.
    Key(ClaimKey),
}

impl Scope {
    /// Whether the scope covers `key`.
    #[must_use]
    pub fn contains(&self, key: &ClaimKey) -> bool {
        match self {
            Self::Space(space) => key.space() == *space,
            Self::Key(only) => key == only,
        }
    }
}

/// The claim that a [`Change`] is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChangedClaim {
    /// The key.
    pub key: ClaimKey,
    /// The claim's rank, which names its node.
    pub rank: Rank,
    /// Whether the client has marked this connection as its home.
    pub home: bool,
    /// Whether the client is connected to an upstream derper that the node watches.
    pub behind_derper: bool,
}

impl ChangedClaim {
    const fn new(key: ClaimKey, claim: &Candidate) -> Self {
        Self { key, rank: claim.rank, home: claim.home, behind_derper: claim.behind_derper }
    }
}

/// An item of a [`Feed`], as defined in `docs/protocols/presence.md`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// The claim belongs to the initial snapshot.
    Present(ChangedClaim),
    /// The snapshot is complete.
    Synced,
    /// The claim is valid, and replaces any other of its node on the key.
    Claimed(ChangedClaim),
    /// The node has no valid claim on the key.
    Released(ChangedClaim),
    /// All claims of the node have become invalid.
    OwnerLost(NodeId),
    /// The node can have valid claims again. Each follows as [`Self::Claimed`].
    OwnerBack(NodeId),
}

/// Why a feed has ended. The consumer must discard its mirror.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FeedEnded {
    /// The queue has overflowed.
    #[error("the reader fell too far behind")]
    Lagged,
    /// The node no longer follows its peers.
    #[error("the node is stopping")]
    Stopping,
}

/// The changes of the valid claims in one [`Scope`].
pub struct Feed {
    view: Arc<PresenceView>,
    scope: Scope,
    stopping: CancellationToken,
    /// Closed when it overflows.
    queue: mpsc::Receiver<Change>,
    /// Changes that are read from the view, and precede those in the queue.
    listing: Box<dyn Iterator<Item = Change> + Send>,
}

impl fmt::Debug for Feed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Feed").field("scope", &self.scope).finish_non_exhaustive()
    }
}

impl Feed {
    /// Starts a feed, with an empty snapshot if `changes_only` is set. It ends when more than `backlog_max` changes are unread,
    /// or when `stopping` is cancelled, which must happen before the node stops following its peers.
    ///
    /// # Panics
    /// If `backlog_max` is 0.
    #[must_use]
    pub fn new(
        view: Arc<PresenceView>,
        scope: Scope,
        changes_only: bool,
        backlog_max: usize,
        stopping: CancellationToken,
    ) -> Self {
        let queue = view.writer.lock().subscribers.add(scope, backlog_max);
        let mut feed = Self { view, scope, stopping, queue, listing: Box::new(std::iter::once(Change::Synced)) };
        if !changes_only {
            let snapshot = feed.list(Change::Present, is_valid, |_| true);
            feed.listing = Box::new(snapshot.chain(feed.listing));
        }
        feed
    }

    /// Waits for the next change. Cancel safe.
    ///
    /// # Errors
    /// [`FeedEnded`], from then on.
    pub async fn recv(&mut self) -> Result<Change, FeedEnded> {
        let stopping = self.stopping.clone();
        let change = stopping.run_until_cancelled(self.read()).await;
        // Checked after the read: a stopping node marks its healthy peers as lost.
        change.filter(|_| !stopping.is_cancelled()).unwrap_or(Err(FeedEnded::Stopping))
    }

    async fn read(&mut self) -> Result<Change, FeedEnded> {
        if self.queue.is_closed() {
            return Err(FeedEnded::Lagged);
        }
        if let Some(change) = self.listing.next() {
            return Ok(change);
        }
        let change = self.queue.recv().await.ok_or(FeedEnded::Lagged)?;
        match change {
            Change::OwnerLost(node) => {
                // A consumer that mirrors the claims does not need these `Released` items. They show that a client which is still
                // connected elsewhere has lost one of its nodes.
                let is_lost = move |claim: &Candidate| claim.node == node && !is_valid(claim);
                self.listing = Box::new(self.list(Change::Released, is_lost, |claims| claims.iter().any(is_valid)));
            }
            Change::OwnerBack(node) => {
                let is_back = move |claim: &Candidate| claim.node == node && is_valid(claim);
                self.listing = Box::new(self.list(Change::Claimed, is_back, |_| true));
            }
            _ => {}
        }
        Ok(change)
    }

    /// A change for each `wanted` claim, in the order of the keys. Skips a key unless its claims satisfy `is_key_wanted`.
    fn list<W: Fn(&Candidate) -> bool + Copy>(
        &self,
        change: fn(ChangedClaim) -> Change,
        wanted: W,
        is_key_wanted: fn(&[Candidate]) -> bool,
    ) -> impl Iterator<Item = Change> + use<W> {
        let mut keys = match self.scope {
            Scope::Space(space) => self.view.find_keys(space, usize::MAX, wanted),
            Scope::Key(key) => vec![key],
        };
        keys.sort_unstable();
        let view = Arc::clone(&self.view);
        let entries = keys.into_iter().map(move |key| (key, view.claims(&key))).filter(move |(_, claims)| is_key_wanted(claims));
        entries.flat_map(move |(key, claims)| {
            claims.into_iter().filter(wanted).map(move |claim| change(ChangedClaim::new(key, &claim)))
        })
    }
}

const fn is_valid(claim: &Candidate) -> bool {
    claim.validity.is_valid()
}

/// The queues of all feeds.
#[derive(Debug, Default)]
pub(super) struct Subscribers(Vec<(Scope, mpsc::Sender<Change>)>);

impl Subscribers {
    fn add(&mut self, scope: Scope, backlog_max: usize) -> mpsc::Receiver<Change> {
        self.0.retain(|(_, queue)| !queue.is_closed());
        let (sender, receiver) = mpsc::channel(backlog_max);
        self.0.push((scope, sender));
        receiver
    }

    /// Queues a change for the feeds that it concerns. Closes the queues that are full.
    pub(super) fn send(&mut self, change: Change) {
        let concerns = |scope: &Scope| match &change {
            Change::Present(claim) | Change::Claimed(claim) | Change::Released(claim) => scope.contains(&claim.key),
            Change::Synced | Change::OwnerLost(_) | Change::OwnerBack(_) => true,
        };
        self.0.retain(|(scope, queue)| !concerns(scope) || queue.try_send(change).is_ok());
    }

    /// Sends the difference between two published owner states. `after` must already be visible to readers.
    pub(super) fn send_owner_changes(&mut self, before: &[OwnerEntry], after: &[OwnerEntry]) {
        if self.0.is_empty() {
            return;
        }
        let before = valid_slots(before);
        for (node, slot) in valid_slots(after) {
            // A new node has no claims yet. One that has restarted has a new slot, and has lost the claims in the old one.
            let Some(old_slot) = before.get(&node).filter(|old_slot| **old_slot != slot) else { continue };
            if old_slot.is_some() {
                self.send(Change::OwnerLost(node));
            }
            if slot.is_some() {
                self.send(Change::OwnerBack(node));
            }
        }
    }
}

/// For each node, the slot that holds its claims, or `None` if they are invalid.
fn valid_slots(owners: &[OwnerEntry]) -> BTreeMap<NodeId, Option<usize>> {
    let current = owners.iter().enumerate().filter(|(_, owner)| !owner.retired);
    current.map(|(slot, owner)| (owner.node, owner.validity.is_valid().then_some(slot))).collect()
}
