//! Presence for quicpipe: publishes a claim for each peer that is registered here, so that other nodes can find it, and looks up
//! the claims of other nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use causeway_control::presence::{OwnerLog, PresenceView};
use causeway_proto::presence::{ClaimKey, Rank};
use causeway_proto::quicpipe::RegistrationId;
use parking_lot::Mutex;

use crate::base::lifecycle::clock::wall_clock_us;
use crate::server::protocol::claims::elsewhere;

/// This node's claims on peers.
#[derive(Debug)]
pub(super) struct Claims {
    log: OwnerLog,
    view: Arc<PresenceView>,
    /// Serialises updates, so that the last one reflects the current state.
    turn: Mutex<()>,
    /// Set when a claim has failed and must be retried.
    is_behind: AtomicBool,
}

fn key(id: &RegistrationId) -> ClaimKey {
    ClaimKey::connection_id(*id.as_bytes())
}

impl Claims {
    pub(super) fn new(log: OwnerLog, view: Arc<PresenceView>) -> Self {
        Self { log, view, turn: Mutex::default(), is_behind: AtomicBool::new(false) }
    }

    /// Claims or releases a peer according to `is_here`. An existing claim is renewed only if
    /// another node has superseded it.
    pub(super) fn sync_claim(&self, id: &RegistrationId, is_here: impl FnOnce() -> bool) {
        let _guard = self.turn.lock();
        match (is_here(), self.log.rank_of(&key(id))) {
            (true, Some(_)) if self.elsewhere(id).is_none() => {}
            (true, _) => {
                if let Err(why) = self.log.claim(key(id), false, wall_clock_us()) {
                    tracing::debug!(%id, %why, "failed to claim a quicpipe peer; it is reachable through this node only");
                    self.is_behind.store(true, Ordering::Relaxed);
                }
            }
            (false, Some(rank)) => {
                self.log.release(key(id), rank, false);
            }
            (false, None) => {}
        }
    }

    /// Whether this node holds a claim on the peer.
    pub(super) fn is_made(&self, id: &RegistrationId) -> bool {
        self.log.rank_of(&key(id)).is_some()
    }

    /// Returns whether any claims must be retried, and clears the flag.
    pub(super) fn take_behind(&self) -> bool {
        self.is_behind.swap(false, Ordering::Relaxed)
    }

    /// Returns the claim of the other node that holds the peer, if any.
    pub(super) fn elsewhere(&self, id: &RegistrationId) -> Option<Rank> {
        elsewhere(&key(id), &self.view)
    }

    /// Hides a claim that has proved stale: its node does not hold the peer.
    pub(super) fn hide(&self, id: &RegistrationId, claim: Rank) {
        self.view.hide(key(id), claim);
    }

    /// The other nodes that are reachable.
    pub(super) fn nodes(&self) -> impl Iterator<Item = causeway_proto::id::NodeId> + use<> {
        let (nodes, own) = (Arc::clone(&self.view.live_nodes().borrow()), self.view.own());
        (0..nodes.len()).map(move |at| nodes[at]).filter(move |node| *node != own)
    }
}

#[cfg(test)]
mod tests {
    use causeway_proto::id::{BootId, Epoch, NodeId, RegionId};
    use causeway_proto::quicpipe::PeerKey;

    use super::*;

    #[test]
    fn only_news_is_claimed() {
        let view = Arc::new(PresenceView::new(NodeId(7), RegionId(1)));
        let log = OwnerLog::new(NodeId(7), Epoch(1), BootId([1; 16]), Arc::clone(&view));
        let (claims, id) = (Claims::new(log.clone(), view), PeerKey::generate().registration());
        claims.sync_claim(&id, || true);
        assert_eq!(
            (log.last_seq(), claims.take_behind(), claims.take_behind()),
            (0, true, false),
            "the fleet does not take it yet"
        );
        log.allow_all_spaces();
        for (is_here, seq) in [(true, 1), (true, 1), (true, 1), (false, 2), (false, 2), (true, 3)] {
            claims.sync_claim(&id, || is_here);
            assert_eq!(log.last_seq(), seq);
        }
    }
}
