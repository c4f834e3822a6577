//! gRPC channels to other nodes: made when first used, over [`MeshTls`], kept apart by what they carry.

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

/// HTTP/2 ping while a connection is open.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// A ping that is not answered for so long means a dead peer: 10 s after it was last heard.
pub(crate) const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// The default window caps a transcontinental stream at a few MB/s.
pub(crate) const STREAM_WINDOW: u32 = 8 << 20;
/// Room for several busy streams.
pub(crate) const CONNECTION_WINDOW: u32 = 16 << 20;
/// Largest gRPC message between nodes: a command with all that a node may claim. Snapshots go in pieces.
pub const MESSAGE_SIZE_MAX: usize = 12 << 20;

const _: () = assert!(CLAIMS_PER_OWNER_MAX * PACKED_OP_LEN + (64 << 10) <= MESSAGE_SIZE_MAX);

/// What a message takes longer than a short one on a line of 8 Mbit/s, the slowest that a busy fleet is made for.
pub(crate) fn transfer_time(bytes: usize) -> Duration {
    Duration::from_micros(bytes as u64)
}

/// What a channel carries. Each use has a connection of its own, so that bulk never delays a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ChannelUse {
    /// Raft log entries.
    RaftLog,
    /// Raft heartbeats and votes.
    RaftHeartbeat,
    /// Raft snapshots.
    RaftSnapshot,
    /// Owner logs.
    Watch,
    /// Introductions, joins, fleet heartbeats, proposals, routing questions.
    Fleet,
}

/// Why there is no channel to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ChannelError {
    /// Nothing tells where the node is.
    #[error("node {0} is not known")]
    Unknown(NodeId),
    /// Dialling ourselves is always a mistake.
    #[error("node {0} is this node")]
    Own(NodeId),
}

/// A connection to another node. Each call, be it unary or a stream, carries the trace that it is made in.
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

    /// Lets every connection to a node be made anew when it is next needed. What is under way ends where it is.
    pub(crate) fn renew(&self) {
        self.inner.channels.lock().clear();
    }

    /// A channel to whichever node of the fleet answers at `addr` (a seed).
    #[must_use]
    pub fn seed_channel(&self, addr: &str) -> PeerChannel {
        self.connect_lazily(addr.to_owned(), None, ChannelUse::Fleet)
    }

    /// Finds out why a call to `addr` failed. Takes one more handshake if the peer may have refused our certificate.
    pub(crate) async fn diagnose(&self, addr: &str, expected: Option<NodeId>, status: &Status) -> DialError {
        let classify = |error: &MeshTlsError| match *error {
            MeshTlsError::WrongMeshKey { ref theirs, .. } => DialError::MeshKey(theirs.clone()),
            MeshTlsError::NotAllowed(node) if node != self.inner.tls.identity().node_id => DialError::Evicted(node),
            MeshTlsError::WrongNode { expected, found } => DialError::WrongNode { expected, found },
            MeshTlsError::CertificateTime => DialError::Clock,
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
            // Health reports use that connection as soon as the watch stream is late. A vote must not meet a dead one.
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
