//! Dispatches connections on the mesh port to one handler per ALPN protocol.

use std::collections::BTreeMap;
use std::sync::Arc;

use causeway_control::{Alpn, MeshStream, PeerIdentity, PeerStream};

use super::streams::Streams;

type Take = Box<dyn Fn(MeshStream, PeerIdentity) + Send + Sync>;

/// The protocols that this node accepts from other nodes. Complete before the mesh port starts serving.
pub(crate) struct Protocols {
    streams: Arc<Streams>,
    handlers: BTreeMap<Alpn, Take>,
}

impl std::fmt::Debug for Protocols {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.handlers.keys()).finish()
    }
}

/// A protocol cannot be added. Names are constants, so this is a bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ProtocolError {
    /// It already has a handler.
    #[error("mesh protocol {0} is registered twice")]
    Taken(Alpn),
    /// The name is not valid in ALPN.
    #[error("invalid protocol name {0:?}: expected 1 to {max} bytes", max = Alpn::LEN_MAX)]
    Length(&'static str),
}

impl Protocols {
    /// An empty table.
    #[must_use]
    pub(crate) const fn new(streams: Arc<Streams>) -> Self {
        Self { streams, handlers: BTreeMap::new() }
    }

    /// Passes the byte streams that other nodes open for `alpn` to `take`. They are limited, counted and closed like those of
    /// [`Streams::open`].
    ///
    /// # Errors
    /// [`ProtocolError`].
    pub(crate) fn add_streams(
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

    /// Passes raw connections to `take`, which must limit, count and close them itself, as packet links and gRPC do.
    ///
    /// # Errors
    /// [`ProtocolError`].
    pub(crate) fn add_connections(
        &mut self,
        alpn: Alpn,
        take: impl Fn(MeshStream, PeerIdentity) + Send + Sync + 'static,
    ) -> Result<(), ProtocolError> {
        if !(1..=Alpn::LEN_MAX).contains(&alpn.0.len()) {
            return Err(ProtocolError::Length(alpn.0));
        }
        if self.handlers.contains_key(&alpn) {
            return Err(ProtocolError::Taken(alpn));
        }
        self.handlers.insert(alpn, Box::new(take));
        Ok(())
    }

    /// The registered protocols.
    #[must_use]
    pub(crate) fn names(&self) -> Vec<Alpn> {
        self.handlers.keys().copied().collect()
    }

    /// Passes a connection to the handler of `alpn`, which is one of [`Self::names`].
    pub(crate) fn take(&self, alpn: Alpn, connection: MeshStream, peer: PeerIdentity) {
        if let Some(take) = self.handlers.get(&alpn) {
            take(connection, peer);
        }
    }
}
