//! Announces connects and disconnects to the `derper` servers that watch this node (`derp.md` section 5.7). This covers the
//! node's own clients, and those of its region or fleet.

use std::collections::HashSet;
use std::sync::Arc;

use causeway_control::presence::{Candidate, PresenceView};
use causeway_proto::derp::frame::{Frame, PeerGoneReason, PresentFlags};
use causeway_proto::id::NodeId;
use causeway_proto::key::NodePublic;
use causeway_proto::presence::KeySpace;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::connection::ClientConnection;

/// The most clients of other nodes that are announced. Further ones are only counted.
pub(super) const ELSEWHERE_MAX: usize = 131_072;

/// The most frames queued for a watcher: the initial list of all clients, and half as many changes. A watcher that lags further
/// is disconnected, and gets the full list again when it reconnects.
const WATCHER_BACKLOG_MAX: usize = 2 * ELSEWHERE_MAX;

/// The most watchers per node.
pub(super) const WATCHERS_MAX: usize = 64;

/// There are [`WATCHERS_MAX`] watchers already.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the limit of {WATCHERS_MAX} watching connections is reached")]
pub struct TooManyWatchers;

/// Which clients are announced to upstream derpers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Announce {
    /// All clients of this node's region.
    Region,
    /// All clients of the fleet.
    Fleet,
}

/// Selects the clients of other nodes to announce.
#[derive(Debug)]
pub(super) struct Elsewhere<'a> {
    pub(super) view: &'a PresenceView,
    pub(super) announce: Announce,
}

impl Elsewhere<'_> {
    /// Whether an announced node has the key. Derpers' clients are excluded, because derpers announce those to each other.
    fn has(&self, key: &NodePublic) -> bool {
        self.view.claims(&(*key).into()).iter().any(|claim| self.counts(claim))
    }

    fn counts(&self, claim: &Candidate) -> bool {
        let own: NodeId = self.view.own();
        let near = self.announce == Announce::Fleet || claim.own_region;
        !claim.behind_derper && claim.node != own && claim.validity.is_valid() && near
    }

    fn all(&self) -> HashSet<NodePublic> {
        let mut all = HashSet::new();
        self.view.for_each(KeySpace::Derp, |key, claims| {
            if all.len() < ELSEWHERE_MAX && claims.iter().any(|claim| self.counts(claim)) {
                all.extend(key.client());
            }
        });
        all
    }
}

#[derive(Debug, Default)]
struct State {
    watching: Vec<Arc<ClientConnection>>,
    /// The announced keys of other nodes. Empty while there is no watcher.
    elsewhere: HashSet<NodePublic>,
}

/// The watching connections. Local changes reach them in order, because callers hold the lock of the key's shard. Remote changes
/// are read from the view under this type's lock.
#[derive(Debug, Default)]
pub(super) struct Watchers {
    state: Mutex<State>,
}

impl Watchers {
    /// Adds a watcher and sends it all present clients, even if it is already watching.
    pub(super) fn watch(
        &self,
        watcher: &Arc<ClientConnection>,
        elsewhere: &Elsewhere<'_>,
        everybody_here: impl FnOnce(&mut dyn FnMut(&ClientConnection)),
        is_here: impl Fn(&NodePublic) -> bool,
    ) -> Result<(), TooManyWatchers> {
        // Held while the list is sent, so that no change overtakes the entry that it changes.
        let mut state = self.state.lock();
        if !state.watching.contains(watcher) {
            if state.watching.len() >= WATCHERS_MAX {
                return Err(TooManyWatchers);
            }
            if state.watching.is_empty() {
                state.elsewhere = elsewhere.all();
            }
            watcher.outbox.raise_control_limit(WATCHER_BACKLOG_MAX);
            state.watching.push(Arc::clone(watcher));
        }
        everybody_here(&mut |connection| tell(watcher, present(connection)));
        state.elsewhere.iter().filter(|key| !is_here(key)).for_each(|key| tell(watcher, present_elsewhere(*key)));
        Ok(())
    }

    pub(super) fn forget(&self, watcher: &ClientConnection) {
        let mut state = self.state.lock();
        state.watching.retain(|watching| **watching != *watcher);
        if state.watching.is_empty() {
            state.elsewhere = HashSet::new();
        }
    }

    pub(super) fn connected(&self, connection: &ClientConnection) {
        self.state.lock().notify_all(|| present(connection));
    }

    /// Announces that the last local connection of `key` closed, unless another announced node has the key.
    pub(super) fn gone(&self, key: NodePublic) {
        let state = self.state.lock();
        if !state.elsewhere.contains(&key) {
            state.notify_all(|| gone(key));
        }
    }

    /// Announces a change to other nodes' claims on `key`. Returns true if the limit prevented that.
    pub(super) fn changed_elsewhere(
        &self,
        key: NodePublic,
        elsewhere: &Elsewhere<'_>,
        is_here: impl Fn(&NodePublic) -> bool,
    ) -> bool {
        let mut state = self.state.lock();
        !state.watching.is_empty() && state.set(key, elsewhere.has(&key), is_here(&key))
    }

    /// Rechecks all keys of other nodes. Returns how many the limit prevented from being announced.
    pub(super) fn all_changed_elsewhere(&self, elsewhere: &Elsewhere<'_>, is_here: impl Fn(&NodePublic) -> bool) -> usize {
        let mut state = self.state.lock();
        if state.watching.is_empty() {
            return 0;
        }
        let all = elsewhere.all();
        let left: Vec<NodePublic> = state.elsewhere.difference(&all).copied().collect();
        let came: Vec<NodePublic> = all.difference(&state.elsewhere).copied().collect();
        let mut not_announced = 0;
        for (keys, present) in [(left, false), (came, true)] {
            not_announced += keys.into_iter().filter(|key| state.set(*key, present, is_here(key))).count();
        }
        not_announced
    }

    pub(super) fn len(&self) -> usize {
        self.state.lock().watching.len()
    }
}

impl State {
    /// Records whether another node has the key, and notifies the watchers of a change. Returns true if the limit is reached.
    fn set(&mut self, key: NodePublic, present: bool, is_here: bool) -> bool {
        if present {
            let full = self.elsewhere.len() >= ELSEWHERE_MAX && !self.elsewhere.contains(&key);
            if !full && self.elsewhere.insert(key) && !is_here {
                self.notify_all(|| present_elsewhere(key));
            }
            return full;
        }
        if self.elsewhere.remove(&key) && !is_here {
            self.notify_all(|| gone(key));
        }
        false
    }

    fn notify_all(&self, frame: impl Fn() -> Frame) {
        for watcher in &self.watching {
            tell(watcher, frame());
        }
    }
}

fn tell(watcher: &ClientConnection, frame: Frame) {
    // A full control queue closes the watcher.
    let _refused = watcher.send(frame);
}

const fn present(connection: &ClientConnection) -> Frame {
    Frame::PeerPresent {
        peer: connection.facts.key,
        addr: Some(connection.facts.remote),
        flags: connection.facts.present_flags(),
    }
}

/// A `PeerPresent` frame for a client of another node. It has no address, which only that node knows.
const fn present_elsewhere(key: NodePublic) -> Frame {
    Frame::PeerPresent { peer: key, addr: None, flags: PresentFlags::REGULAR }
}

const fn gone(key: NodePublic) -> Frame {
    Frame::PeerGone { peer: key, reason: PeerGoneReason::Disconnected }
}
