//! What leaves the relay: which ids are reached past it, and who looks for more paths.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Mutex;

use crate::sync::lock;
use causeway_proto::quicpipe::ConnectionId;
use causeway_proto::quicpipe::direct::{Probe, ProbeKey};
use tokio::sync::mpsc;

/// What a peer's datagrams take instead of the relay, and who looks for more.
#[derive(Debug, Default)]
pub(super) struct Paths {
    /// Where what is for an id goes.
    routes: Mutex<HashMap<ConnectionId, SocketAddr>>,
    searches: Mutex<Vec<Listening>>,
}

/// Takes the probes under a key, with where they come from.
type Listening = (ProbeKey, mpsc::Sender<(Probe, SocketAddr)>);

impl Paths {
    /// Where what is for `id` goes past the relay.
    pub(super) fn of(&self, id: ConnectionId) -> Option<SocketAddr> {
        lock(&self.routes).get(&id).copied()
    }

    /// From now on what is for these ids goes there.
    pub(super) fn enter(&self, ids: &[ConnectionId], address: SocketAddr) {
        lock(&self.routes).extend(ids.iter().map(|id| (*id, address)));
    }

    /// It goes by the relay again.
    pub(super) fn leave(&self, ids: impl IntoIterator<Item = ConnectionId>) {
        let mut routes = lock(&self.routes);
        for id in ids {
            routes.remove(&id);
        }
    }

    /// Gives `search` the probes under `key`, until [`Self::forget`].
    pub(super) fn listen(&self, key: ProbeKey, search: mpsc::Sender<(Probe, SocketAddr)>) {
        lock(&self.searches).push((key, search));
    }

    pub(super) fn forget(&self, key: &ProbeKey) {
        lock(&self.searches).retain(|(listening, _)| listening != key);
    }

    /// Takes a datagram that is no packet of QUIC.
    pub(super) fn take(&self, datagram: &[u8], from: SocketAddr) {
        for (key, search) in lock(&self.searches).iter() {
            if let Some(probe) = key.open(datagram) {
                // What finds no room is repeated.
                search.try_send((probe, from)).ok();
            }
        }
    }
}
