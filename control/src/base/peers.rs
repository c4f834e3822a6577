//! gRPC channels to other nodes over [`MeshTls`]. A channel connects on first use, and each kind of traffic has its own.

use std::collections::HashMap;
use std::error::Error as _;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use causeway_proto::id::NodeId;
use causeway_proto::presence::PACKED_OP_LEN;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::sync::watch;
use tonic::body::Body;
use tonic::transport::channel::ResponseFuture;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};
use tower::Service;

use crate::base::config::Tracing;
use crate::base::discovery::NodeSet;
use crate::base::identity::{MeshTls, MeshTlsError, PeerStream};
use crate::base::reports::DialError;
use crate::presence::CLAIMS_PER_OWNER_MAX;

/// Interval between HTTP/2 pings on an open connection.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// How long a ping may stay unanswered. Together with the ping interval, a dead peer is detected 10 s after its last message.
/// An idle `Fleet` connection is not pinged.
pub(crate) const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// The HTTP/2 flow control window of a stream. The default would limit a transcontinental stream to a few MB/s.
pub(crate) const STREAM_WINDOW: u32 = 8 << 20;
/// The HTTP/2 flow control window of a connection, with room for several busy streams.
pub(crate) const CONNECTION_WINDOW: u32 = 16 << 20;
/// Maximum size of a gRPC message between nodes. It fits a command with all the claims that a node may hold. Raft snapshots are
/// sent in pieces.
pub(crate) const MESSAGE_SIZE_MAX: usize = 12 << 20;

const _: () = assert!(CLAIMS_PER_OWNER_MAX * PACKED_OP_LEN + (64 << 10) <= MESSAGE_SIZE_MAX);

/// The time to transfer `bytes` at 8 Mbit/s, the slowest connection that a busy fleet is designed for. Callers add it to
/// timeouts.
pub(crate) fn transfer_time(bytes: usize) -> Duration {
    Duration::from_micros(bytes as u64)
}

/// The kind of traffic on a channel. Each kind has its own connection, so that bulk transfers never delay a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ChannelUse {
    /// Raft log entries.
    RaftLog,
    /// Raft heartbeats and votes.
    RaftHeartbeat,
    /// Raft snapshots.
    RaftSnapshot,
    /// Owner logs: the changes of each node's presence claims.
    Watch,
    /// Introductions, joins, fleet heartbeats, proposals and routing queries.
    Fleet,
}

/// Why there is no channel to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ChannelError {
    /// The node is not in the node set, so its address is unknown.
    #[error("node {0} is not known")]
    Unknown(NodeId),
    /// Dialling ourselves is always a mistake.
    #[error("node {0} is this node")]
    Own(NodeId),
}

/// A connection to another node. Every call, unary or streaming, carries the current trace context in its headers.
#[derive(Debug, Clone)]
pub struct PeerChannel {
    channel: Channel,
    inject: fn(&mut http::HeaderMap),
}

impl Service<http::Request<Body>> for PeerChannel {
    type Response = http::Response<Body>;
    type Error = tonic::transport::Error;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.channel.poll_ready(cx)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        (self.inject)(request.headers_mut());
        self.channel.call(request)
    }
}

/// A lazily connected channel per (node, use).
#[derive(Debug, Clone)]
pub struct PeerChannels {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    tls: Arc<MeshTls>,
    nodes: watch::Receiver<Arc<NodeSet>>,
    tracing: Tracing,
    channels: Mutex<HashMap<(NodeId, ChannelUse), (String, PeerChannel)>>,
}

impl PeerChannels {
    /// Channels to the nodes of `nodes`; their addresses are looked up at each use.
    #[must_use]
    pub fn new(tls: Arc<MeshTls>, nodes: watch::Receiver<Arc<NodeSet>>, tracing: Tracing) -> Self {
        Self { inner: Arc::new(Inner { tls, nodes, tracing, channels: Mutex::default() }) }
    }

    /// The channel to a node. It connects when first used and again after each failure; the peer must prove to be `node`.
    ///
    /// # Errors
    /// `ChannelError` if the node is unknown or this one.
    pub fn channel(&self, node: NodeId, channel_use: ChannelUse) -> Result<PeerChannel, ChannelError> {
        let nodes = Arc::clone(&self.inner.nodes.borrow());
        if node == nodes.own() {
            return Err(ChannelError::Own(node));
        }
        let mut channels = self.inner.channels.lock();
        let Some(entry) = nodes.get(node) else {
            channels.retain(|(id, _), _| nodes.get(*id).is_some());
            return Err(ChannelError::Unknown(node));
        };
        let addr = &entry.record.mesh_addr;
        match channels.get(&(node, channel_use)) {
            Some((known, channel)) if known == addr => Ok(channel.clone()),
            _ => {
                let channel = self.connect_lazily(addr.clone(), Some(node), channel_use);
                channels.insert((node, channel_use), (addr.clone(), channel.clone()));
                Ok(channel)
            }
        }
    }

    /// Drops all cached channels, so that the next call to each node opens a new connection. Calls in progress finish on their
    /// old connection.
    pub(crate) fn renew(&self) {
        self.inner.channels.lock().clear();
    }

    /// A channel to whichever node of the fleet answers at `addr` (a seed).
    #[must_use]
    pub(crate) fn seed_channel(&self, addr: &str) -> PeerChannel {
        self.connect_lazily(addr.to_owned(), None, ChannelUse::Fleet)
    }

    /// Finds out why a call to `addr` failed. Takes one more handshake if the peer may have refused our certificate.
    pub(crate) async fn diagnose(&self, addr: &str, expected: Option<NodeId>, status: &Status) -> DialError {
        let classify = |error: &MeshTlsError| match *error {
            MeshTlsError::WrongMeshKey { ref theirs, .. } => DialError::MeshKey(theirs.clone()),
            MeshTlsError::NotAllowed(node) if node != self.inner.tls.identity().node_id => DialError::Evicted(node),
            MeshTlsError::WrongNode { expected, found } => DialError::WrongNode { expected, found },
            MeshTlsError::CertificateTime => DialError::Clock,
            MeshTlsError::Io(ref error) if error.kind() == std::io::ErrorKind::ConnectionRefused => DialError::Refused,
            _ => DialError::Other(error.to_string()),
        };
        let cause = std::iter::successors(status.source(), |error| (*error).source()).find_map(|error| error.downcast_ref());
        match cause {
            None if status.code() == Code::DeadlineExceeded => DialError::Other("no answer".to_owned()),
            None | Some(MeshTlsError::NotAllowed(_)) => match self.inner.tls.refusal_at(addr, expected).await {
                Some((peer, MeshTlsError::NotAllowed(_))) => DialError::EvictedBy(peer),
                refusal => {
                    let error = cause.or(refusal.as_ref().map(|(_, error)| error));
                    error.map_or_else(|| DialError::Other(status.message().to_owned()), classify)
                }
            },
            Some(error) => classify(error),
        }
    }

    /// Fingerprint of the mesh key that this node mints its certificate from.
    pub(crate) fn fingerprint(&self) -> String {
        self.inner.tls.fingerprint()
    }

    /// The address from which `node` connects, if that is not the one that it advertises.
    pub(crate) fn other_address(&self, node: NodeId, advertised: &str) -> Option<std::net::IpAddr> {
        self.inner.tls.sources.other_than(node, advertised)
    }

    fn connect_lazily(&self, addr: String, expected: Option<NodeId>, channel_use: ChannelUse) -> PeerChannel {
        let tls = Arc::clone(&self.inner.tls);
        // The URI only fills HTTP/2's pseudo headers; the connector below dials `addr`.
        let channel = Endpoint::from_static("http://node.causeway.internal")
            .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
            .keep_alive_timeout(KEEPALIVE_TIMEOUT)
            // Ping idle connections too, so that a Raft vote is not sent over a dead one. The `Fleet` connection is exempt,
            // because health reports start using it as soon as the watch stream is late.
            .keep_alive_while_idle(channel_use != ChannelUse::Fleet)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .connect_with_connector_lazy(tower::service_fn(move |_| {
                let (tls, addr) = (Arc::clone(&tls), addr.clone());
                async move {
                    let (stream, peer) = tls.connect_grpc(&addr, expected).await?;
                    Ok::<_, MeshTlsError>(TokioIo::new(PeerStream::new(stream, peer, tls)))
                }
            }));
        PeerChannel { channel, inject: self.inner.tracing.inject }
    }
}
