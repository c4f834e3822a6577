//! The routing table for direct paths, and the dispatch of probes to running searches.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Mutex;

use crate::sync::lock;
use causeway_proto::quicpipe::ConnectionId;
use causeway_proto::quicpipe::direct::{Probe, ProbeKey};
use tokio::sync::mpsc;

/// A peer's direct routes and running searches.
#[derive(Debug, Default)]
pub(super) struct Paths {
    /// The direct address for each destination id.
    routes: Mutex<HashMap<ConnectionId, SocketAddr>>,
    searches: Mutex<Vec<Listening>>,
}

/// A search's probe key, and the channel that receives its probes with their source addresses.
type Listening = (ProbeKey, mpsc::Sender<(Probe, SocketAddr)>);

impl Paths {
    /// The direct address for `id`, if any.
    pub(super) fn of(&self, id: ConnectionId) -> Option<SocketAddr> {
        lock(&self.routes).get(&id).copied()
    }

    /// Routes these ids directly to `address`.
    pub(super) fn enter(&self, ids: &[ConnectionId], address: SocketAddr) {
        lock(&self.routes).extend(ids.iter().map(|id| (*id, address)));
    }

    /// Routes these ids through the relay again.
    pub(super) fn leave(&self, ids: impl IntoIterator<Item = ConnectionId>) {
        let mut routes = lock(&self.routes);
        for id in ids {
            routes.remove(&id);
        }
    }

    /// Delivers the probes that are sealed with `key` to `search`, until [`Self::forget`].
    pub(super) fn listen(&self, key: ProbeKey, search: mpsc::Sender<(Probe, SocketAddr)>) {
        lock(&self.searches).push((key, search));
    }

    pub(super) fn forget(&self, key: &ProbeKey) {
        lock(&self.searches).retain(|(listening, _)| listening != key);
    }

    /// Handles a datagram that is not a QUIC packet, and may be a probe.
    pub(super) fn take(&self, datagram: &[u8], from: SocketAddr) {
        for (key, search) in lock(&self.searches).iter() {
            if let Some(probe) = key.open(datagram) {
                // Probes are repeated, so a full queue may drop one.
                search.try_send((probe, from)).ok();
            }
        }
    }
}
