//! Derives the connection changes of one node from presence events.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;

use causeway_control::presence::{EventBatch, PresenceEvent, PresenceView};
use causeway_proto::key::NodePublic;
use causeway_proto::presence::KeySpace;
use tokio::sync::broadcast::{self, error::RecvError};
use tokio_util::sync::CancellationToken;

/// A change in the set of keys connected to a node. For each key, the two variants alternate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConnectionChange {
    /// The key's first connection logged in.
    Connected(NodePublic),
    /// The key's last connection closed. During a drain this is delayed until the client has moved to another node.
    Disconnected(NodePublic),
}

/// The connection changes of one node.
///
/// A slow reader never delays the node. If it falls too far behind, it gets the difference to the current state, and so misses only
/// changes that cancelled out.
#[derive(Debug)]
pub struct ConnectionWatcher {
    view: Arc<PresenceView>,
    events: broadcast::Receiver<EventBatch>,
    stopped: CancellationToken,
    /// The connected keys once `pending` has been read.
    connected: HashSet<NodePublic>,
    pending: VecDeque<ConnectionChange>,
}

impl ConnectionWatcher {
    pub(super) fn new(view: Arc<PresenceView>, stopped: CancellationToken) -> Self {
        let mut watcher = Self { events: view.subscribe(), view, stopped, connected: HashSet::new(), pending: VecDeque::new() };
        watcher.resynchronise();
        watcher
    }

    /// The next change, or `None` once the node has stopped and every key was reported as disconnected. Cancel safe.
    pub async fn next(&mut self) -> Option<ConnectionChange> {
        while self.pending.is_empty() {
            let received = tokio::select! {
                biased;
                received = self.events.recv() => received,
                () = self.stopped.cancelled() => Err(RecvError::Closed),
            };
            match received {
                Ok(batch) => batch.iter().for_each(|event| self.apply(event)),
                Err(RecvError::Lagged(_)) => self.resynchronise(),
                Err(RecvError::Closed) => {
                    self.replace(HashSet::new());
                    break;
                }
            }
        }
        self.pending.pop_front()
    }

    fn apply(&mut self, event: &PresenceEvent) {
        let (key, rank, is_connected) = match *event {
            PresenceEvent::Claimed { key, rank, behind_derper, .. } => (key, rank, !behind_derper),
            PresenceEvent::Released { key, rank, .. } => (key, rank, false),
            _ => return,
        };
        let Some(key) = key.client().filter(|_| rank.node == self.view.own()) else { return };
        if is_connected && self.connected.insert(key) {
            self.pending.push_back(ConnectionChange::Connected(key));
        } else if !is_connected && self.connected.remove(&key) {
            self.pending.push_back(ConnectionChange::Disconnected(key));
        }
    }

    fn resynchronise(&mut self) {
        // Subscribe before the scan, so that no change falls between the two.
        self.events = self.events.resubscribe();
        let mut connected = HashSet::new();
        self.view.for_each(KeySpace::Derp, |key, claims| {
            if claims.iter().any(|claim| claim.node == self.view.own() && !claim.behind_derper) {
                connected.extend(key.client());
            }
        });
        self.replace(connected);
    }

    fn replace(&mut self, connected: HashSet<NodePublic>) {
        self.pending.extend(self.connected.difference(&connected).copied().map(ConnectionChange::Disconnected));
        self.pending.extend(connected.difference(&self.connected).copied().map(ConnectionChange::Connected));
        self.connected = connected;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::ConnectionChange::{Connected, Disconnected};
    use super::*;
    use crate::testing::{LoneNode, connect};

    #[tokio::test]
    async fn a_reader_that_falls_behind_gets_the_difference() {
        let (node, stopped) = (LoneNode::default(), CancellationToken::new());
        let [leaves, flaps, arrives] = [1, 2, 3].map(|byte| NodePublic::from_bytes([byte; 32]));
        let leaving = connect(&node.registry, leaves);
        let mut watcher = ConnectionWatcher::new(Arc::clone(&node.view), stopped.clone());
        let mut read = || std::iter::from_fn(|| watcher.next().now_or_never().flatten()).collect::<Vec<_>>();
        drop([connect(&node.registry, flaps), connect(&node.registry, flaps)]);
        assert_eq!(read(), [Connected(leaves), Connected(flaps), Disconnected(flaps)]);

        drop(leaving);
        let _arrived = connect(&node.registry, arrives);
        (0..2_000).for_each(|_| drop(connect(&node.registry, flaps)));
        assert_eq!(read(), [Disconnected(leaves), Connected(arrives)]);

        stopped.cancel();
        assert_eq!(read(), [Disconnected(arrives)]);
        assert_eq!(watcher.next().await, None);
    }
}
