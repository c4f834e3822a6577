//! The map from connection ids to peers, in which every datagram is looked up.
//!
//! The map is sharded, because a hash map moves all its entries when it grows. With 100,000 peers that would stall
//! forwarding for half a second.

use std::collections::HashMap;
use std::sync::Arc;

use causeway_proto::key_hash::KeyHash;
use causeway_proto::quicpipe::ConnectionId;

use super::peer::Peer;

/// The number of shards. The last byte of an id selects its shard. Ids are hashes, so the shards fill evenly.
const PARTS: usize = 1 << u8::BITS;

type Part = HashMap<ConnectionId, (Arc<Peer>, u32), KeyHash>;

/// Maps each connection id to its peer and to the counter from which the id was derived.
#[derive(Debug)]
pub(super) struct Ids(Vec<Part>);

impl Default for Ids {
    fn default() -> Self {
        Self(vec![Part::default(); PARTS])
    }
}

impl Ids {
    fn part(id: &ConnectionId) -> usize {
        let [.., last] = id.as_bytes();
        usize::from(*last)
    }

    pub(super) fn get(&self, id: &ConnectionId) -> Option<&(Arc<Peer>, u32)> {
        self.0[Self::part(id)].get(id)
    }

    pub(super) fn insert(&mut self, id: ConnectionId, peer: Arc<Peer>, counter: u32) {
        self.0[Self::part(&id)].insert(id, (peer, counter));
    }

    pub(super) fn remove(&mut self, id: &ConnectionId) {
        self.0[Self::part(id)].remove(id);
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.0.iter().map(HashMap::len).sum()
    }
}

#[cfg(test)]
mod tests {
    use causeway_proto::quicpipe::PeerKey;

    use super::*;

    #[test]
    fn no_part_has_much_more_to_move_than_others() {
        let mut ids = Ids::default();
        for _ in 0..100 {
            let key = PeerKey::generate();
            let peer = Arc::new(Peer::new(key.clone(), 0, (1, 256), None, 0));
            (1..=256).for_each(|counter| ids.insert(key.id(counter), Arc::clone(&peer), counter));
        }
        assert_eq!(ids.len(), 25_600);
        let most = ids.0.iter().map(HashMap::len).max();
        assert!(most < Some(200), "{most:?} where 100 are expected");
    }
}
