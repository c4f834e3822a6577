//! Connection ids for QUIC endpoints.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use causeway_proto::quicpipe::direct::IDS_MAX;
use causeway_proto::quicpipe::id::CONNECTION_ID_LEN;
use causeway_proto::quicpipe::{ConnectionId, PeerKey};
use quinn::{ConnectionIdGenerator, EndpointConfig};

/// How many future ids are also advertised to the other peer. A connection is issued new ids right after its handshake,
/// and the other peer switches to one at once.
const AHEAD: u32 = 16;

/// A generator of QUIC connection IDs that are derived from a key and a counter.
///
/// This type is internal: it is public because relays share it. [`Peer`](super::Peer) manages its own IDs.
#[derive(Clone, Debug)]
pub struct Ids {
    key: PeerKey,
    id: fn(&PeerKey, u32) -> ConnectionId,
    made: Arc<AtomicU32>,
}

impl Ids {
    /// Creates a generator for connections between peers. A relay that knows `key` can route by these IDs.
    #[must_use]
    pub fn for_peers(key: PeerKey) -> Self {
        Self { key, id: PeerKey::id, made: Arc::default() }
    }

    /// Creates a generator for either end of a connection to a relay.
    #[must_use]
    pub fn for_relay() -> Self {
        Self { key: PeerKey::generate(), id: PeerKey::relay_id, made: Arc::default() }
    }

    /// Returns the number of IDs generated so far.
    #[must_use]
    pub fn made(&self) -> u32 {
        self.made.load(Ordering::Relaxed)
    }

    /// The most recent and the upcoming ids, as many as a peer advertises to another.
    pub(super) fn near(&self) -> Vec<ConnectionId> {
        let last = self.made().saturating_add(AHEAD);
        (last.saturating_sub(IDS_MAX as u32) + 1..=last).rev().map(|counter| (self.id)(&self.key, counter)).collect()
    }

    /// Returns an endpoint configuration that uses these IDs and QUIC version 1, and never greases the QUIC bit.
    #[must_use]
    pub fn endpoint(&self) -> EndpointConfig {
        let (ids, mut config) = (self.clone(), EndpointConfig::default());
        config.cid_generator(move || Box::new(ids.clone())).supported_versions(vec![1]).grease_quic_bit(false);
        config
    }
}

impl ConnectionIdGenerator for Ids {
    fn generate_cid(&mut self) -> quinn::ConnectionId {
        let counter = self.made.fetch_add(1, Ordering::Relaxed).wrapping_add(1);
        quinn::ConnectionId::new((self.id)(&self.key, counter).as_bytes())
    }

    /// Called only for IDs that belong to no connection. Refusing them drops the packet instead of sending a stateless reset.
    fn validate(&self, _: &quinn::ConnectionId) -> Result<(), quinn_proto::InvalidCid> {
        Err(quinn_proto::InvalidCid)
    }

    fn cid_len(&self) -> usize {
        CONNECTION_ID_LEN
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_peer_is_told_the_ids_in_use_and_those_that_come_next() {
        let mut ids = Ids::for_peers(PeerKey::generate());
        for made in [1, 2, 5, 40, 41] {
            while ids.made() < made {
                let before = ids.near();
                let given = ids.generate_cid();
                for told in [before, ids.near()] {
                    assert!(told.len() <= IDS_MAX && told.iter().any(|id| id.as_bytes()[..] == given[..]));
                }
            }
        }
        assert_eq!(ids.near().len(), 41 + AHEAD as usize);
    }
}
