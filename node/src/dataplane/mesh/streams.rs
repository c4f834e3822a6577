//! Byte streams between nodes, each a separate TLS connection, for protocols that connect clients on different nodes.

mod metrics;

use std::collections::BTreeSet;
use std::sync::Arc;

use causeway_control::{Alpn, MeshStream, MeshTls, MeshTlsError, NodeSet, PeerIdentity, PeerStream};
use causeway_proto::id::NodeId;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio_util::context::TokioContext;
use tokio_util::sync::CancellationToken;

use super::dial::dial;
use crate::base::lifecycle::descriptors::Descriptor;
use crate::dataplane::limits::slots::{Slot, Slots};
use crate::dataplane::transport::tolerate_outages;
use metrics::StreamMetrics;

/// The most streams per protocol and peer node, in both directions together.
pub(crate) const STREAMS_PER_NODE_MAX: usize = 4096;

/// The dependencies of [`Streams`].
#[derive(Clone, Debug)]
pub(crate) struct StreamParts {
    /// The configuration for mutual TLS.
    pub tls: Arc<MeshTls>,
    /// The other nodes and where to dial them.
    pub nodes: watch::Receiver<Arc<NodeSet>>,
    /// The runtime whose reactor owns the sockets.
    pub packet: Handle,
    /// Closes all streams.
    pub cancel: CancellationToken,
}

/// Why a stream was not opened.
#[derive(Debug, thiserror::Error, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case", const_into_str)]
pub enum OpenError {
    /// There is no other node with this id.
    #[error("unknown peer node {0}")]
    UnknownNode(NodeId),
    /// There are [`STREAMS_PER_NODE_MAX`], or no file descriptor is left for clients.
    #[error("the limit of {STREAMS_PER_NODE_MAX} streams to node {0}, or the limit on open files, is reached")]
    TooMany(NodeId),
    /// The node does not answer, or something else answers at its address.
    #[error("node {0} is unreachable: {1}")]
    Unreachable(NodeId, #[source] MeshTlsError),
    /// The node does not support the protocol.
    #[error("node {0} does not support {1}: it runs an older release, or has that protocol disabled")]
    NotSpoken(NodeId, Alpn),
    /// This node is being shut down.
    #[error("this node is shutting down")]
    ShuttingDown,
}

/// Opens byte streams to other nodes, and limits and counts those of both directions. A stream closes when its peer is evicted or
/// this node stops.
pub(crate) struct Streams {
    parts: StreamParts,
    open: Slots<(Alpn, NodeId)>,
    /// The protocols whose streams may stall because a client pauses.
    pausing: Mutex<BTreeSet<Alpn>>,
    metrics: StreamMetrics,
}

/// A stream's share of the limits.
type Reservation = (Slot<(Alpn, NodeId)>, Descriptor);

impl std::fmt::Debug for Streams {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Streams").field("open", &self.open).finish_non_exhaustive()
    }
}

impl Streams {
    /// Starts without streams.
    #[must_use]
    pub(crate) fn new(parts: StreamParts) -> Arc<Self> {
        Arc::new(Self { parts, open: Slots::default(), pausing: Mutex::default(), metrics: StreamMetrics::default() })
    }

    /// Keeps the streams of `alpn` open while their reader pauses, and through an outage of minutes.
    pub(crate) fn tolerate_pauses(&self, alpn: Alpn) {
        self.pausing.lock().insert(alpn);
    }

    /// Returns the metrics.
    #[must_use]
    pub(crate) const fn metrics(&self) -> &StreamMetrics {
        &self.metrics
    }

    /// Opens a stream to the handler of `alpn` on `node`. Cancel safe.
    ///
    /// # Errors
    /// [`OpenError`], within a few seconds.
    pub(crate) async fn open(&self, node: NodeId, alpn: Alpn) -> Result<PeerStream, OpenError> {
        let opened = match self.parts.cancel.run_until_cancelled(self.connect(node, alpn)).await {
            Some(connected) => connected,
            None => Err(OpenError::ShuttingDown),
        };
        self.metrics.count(alpn, opened.as_ref().map_or_else(OpenError::label, |_| "opened"));
        opened
    }

    async fn connect(&self, node: NodeId, alpn: Alpn) -> Result<PeerStream, OpenError> {
        let addr = {
            let nodes = self.parts.nodes.borrow();
            let other = nodes.others().find(|other| other.id() == node).ok_or(OpenError::UnknownNode(node))?;
            other.record.mesh_addr.clone()
        };
        let slot = self.reserve(alpn, node).ok_or(OpenError::TooMany(node))?;
        let dial = |alpn| TokioContext::new(dial(&self.parts.tls, node, &addr, alpn), self.parts.packet.clone());
        match dial(alpn).await {
            Ok((connection, peer)) => Ok(self.guard(alpn, slot, connection, peer)),
            // An ALPN rejection arrives before the peer's certificate, so dial again with gRPC to check that the right node sent
            // it.
            Err(MeshTlsError::Protocol) => Err(match dial(Alpn::GRPC).await {
                Ok(_) => OpenError::NotSpoken(node, alpn),
                Err(error) => OpenError::Unreachable(node, error),
            }),
            Err(error) => Err(OpenError::Unreachable(node, error)),
        }
    }

    /// Accepts a stream that `peer` opened. Returns `None` if it has too many.
    pub(super) fn accept(&self, alpn: Alpn, connection: MeshStream, peer: PeerIdentity) -> Option<PeerStream> {
        let slot = self.reserve(alpn, peer.node_id);
        self.metrics.count(alpn, if slot.is_some() { "accepted" } else { "refused" });
        Some(self.guard(alpn, slot?, connection, peer))
    }

    fn reserve(&self, alpn: Alpn, node: NodeId) -> Option<Reservation> {
        self.open.enter((alpn, node), STREAMS_PER_NODE_MAX).zip(Descriptor::reserve())
    }

    fn guard(&self, alpn: Alpn, slot: Reservation, connection: MeshStream, peer: PeerIdentity) -> PeerStream {
        if self.pausing.lock().contains(&alpn) {
            // Ignore the error: it means that the socket has failed, which its first use reports.
            drop(tolerate_outages(connection.get_ref().0));
        }
        let (tls, cancel) = (Arc::clone(&self.parts.tls), self.parts.cancel.clone());
        let counted = self.metrics.open(alpn);
        PeerStream::until(connection, peer, async move {
            let _until_over = (slot, counted);
            tokio::select! {
                () = tls.evicted(peer.node_id) => "the peer is evicted",
                () = cancel.cancelled() => "this node is shutting down",
            }
        })
    }
}

impl OpenError {
    /// The metric label.
    const fn label(&self) -> &'static str {
        self.into_str()
    }
}

#[cfg(test)]
mod tests;
