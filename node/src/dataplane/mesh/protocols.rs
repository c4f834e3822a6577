//! Who takes the connections of other nodes: one taker for each protocol of the mesh port.

use std::collections::BTreeMap;
use std::sync::Arc;

use causeway_control::{Alpn, MeshStream, PeerIdentity, PeerStream};

use super::streams::Streams;

type Take = Box<dyn Fn(MeshStream, PeerIdentity) + Send + Sync>;

/// The protocols that this node speaks with others. Filled before the mesh port serves.
pub struct Protocols {
    streams: Arc<Streams>,
    takers: BTreeMap<Alpn, Take>,
}

impl std::fmt::Debug for Protocols {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.takers.keys()).finish()
    }
}

/// A protocol cannot be added. Names are constants, so this is a mistake in the code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// Somebody takes it already.
    #[error("mesh protocol {0} is registered twice")]
    Taken(Alpn),
    /// TLS cannot carry the name.
    #[error("invalid protocol name {0:?}: expected 1 to {max} bytes", max = Alpn::LEN_MAX)]
    Length(&'static str),
}

impl Protocols {
    /// None yet.
    #[must_use]
    pub const fn new(streams: Arc<Streams>) -> Self {
        Self { streams, takers: BTreeMap::new() }
    }

    /// Gives the byte streams that other nodes open for `alpn` to `take`. They are bounded, counted, and end as those that
    /// [`Streams::open`] opens.
    ///
    /// # Errors
    /// [`ProtocolError`].
    pub fn add_streams(
        &mut self,
        alpn: Alpn,
        take: impl Fn(PeerStream, PeerIdentity) + Send + Sync + 'static,
    ) -> Result<(), ProtocolError> {
        let streams = Arc::clone(&self.streams);
        self.add_connections(alpn, move |connection, peer| {
            if let Some(stream) = streams.accept(alpn, connection, peer) {
                take(stream, peer);
            }
        })
    }

    /// Gives bare connections to `take`, which bounds, counts and ends them itself, as packet links and gRPC do.
    ///
    /// # Errors
    /// [`ProtocolError`].
    pub fn add_connections(
        &mut self,
        alpn: Alpn,
        take: impl Fn(MeshStream, PeerIdentity) + Send + Sync + 'static,
    ) -> Result<(), ProtocolError> {
        if !(1..=Alpn::LEN_MAX).contains(&alpn.0.len()) {
            return Err(ProtocolError::Length(alpn.0));
        }
        if self.takers.contains_key(&alpn) {
            return Err(ProtocolError::Taken(alpn));
        }
        self.takers.insert(alpn, Box::new(take));
        Ok(())
    }

    /// Their names.
    #[must_use]
    pub fn names(&self) -> Vec<Alpn> {
        self.takers.keys().copied().collect()
    }

    /// Hands on a connection for `alpn`, which is one of [`Self::names`].
    pub fn take(&self, alpn: Alpn, connection: MeshStream, peer: PeerIdentity) {
        if let Some(take) = self.takers.get(&alpn) {
            take(connection, peer);
        }
    }
}
