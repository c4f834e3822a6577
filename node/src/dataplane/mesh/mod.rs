//! Mesh links, which carry packets to the other nodes: `causeway-link/1` over mutual TLS, with the same readers and writers
//! (`pump`) as clients (`architecture.md` section 2).
//!
//! Each node dials every other one. Packets from A to B use the connections that A dialled. While those are down, they use the
//! ones that B dialled, so a firewall that blocks one direction loses nothing.
//!
//! Other protocols open their own byte streams between nodes (`streams`).

pub(crate) mod config;
mod connection;
mod dial;
pub(crate) mod large_reads;
mod link;
mod liveness;
pub(crate) mod metrics;
pub(crate) mod protocols;
pub(crate) mod streams;
mod supervisor;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use causeway_control::presence::PresenceView;
use causeway_control::{MeshTls, NodeSet};
use causeway_proto::id::{Epoch, NodeId};
use causeway_proto::key::NodePublic;
use causeway_proto::link::frame::{ControlFrame, Stale};
use causeway_proto::packet::RoutedPacket;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::dataplane::forward::links::NodeLinks;
use crate::dataplane::forward::{BurstTail, PacketTaker, Verdict};
use crate::dataplane::limits::slots::Slots;
use crate::dataplane::pump::PacketSpawner;
use crate::dataplane::pump::queues::PumpShared;
use link::{MeshLink, Stripe};
use metrics::MeshMetrics;

/// The dependencies of a [`Mesh`].
#[derive(Clone)]
pub(crate) struct MeshParts {
    /// This node.
    pub own: NodeId,
    /// The epoch of this process.
    pub epoch: Epoch,
    /// Authenticates peers.
    pub tls: Arc<MeshTls>,
    /// The other nodes and where to dial them.
    pub nodes: watch::Receiver<Arc<NodeSet>>,
    /// The fleet's presence table. It receives stale-claim notices, and shows whether a peer's heartbeats are on time.
    pub view: Arc<PresenceView>,
    /// Packet accounting and the queues' memory budget.
    pub pump: PumpShared,
    /// Parallel connections to each node, 1 to [`STRIPES_MAX`].
    pub stripes: u8,
}

impl std::fmt::Debug for MeshParts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MeshParts").field("own", &self.own).field("stripes", &self.stripes).finish_non_exhaustive()
    }
}

/// The most parallel connections to one node.
pub(crate) const STRIPES_MAX: u8 = 16;

/// The most incoming connections from one node: its parallel connections, and a replacement for each.
const INCOMING_PER_NODE_MAX: usize = 2 * STRIPES_MAX as usize;

/// Every link of a node.
#[derive(Debug)]
pub(crate) struct Mesh {
    parts: MeshParts,
    /// The link to each other node. Only the supervisor writes this, and removes the links of nodes that have left.
    links: ArcSwap<HashMap<NodeId, Arc<MeshLink>>>,
    incoming: Slots<NodeId>,
    /// The accepted connections on which the dialler takes packets too.
    duplex: ArcSwap<HashMap<NodeId, Vec<Arc<Stripe>>>>,
    /// The reference point of the timestamps that pings carry.
    started_at: Instant,
    /// The dialled and the accepted connections, with their peers.
    connections: parking_lot::Mutex<Vec<(NodeId, std::sync::Weak<Stripe>)>>,
    metrics: MeshMetrics,
}

/// The state of the link to one node, for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LinkStatus {
    /// The other node.
    pub node: NodeId,
    /// Packets can be sent, on connections that either node dialled.
    pub up: bool,
    /// Packets can be sent on a connection that the other node dialled.
    pub is_reverse_up: bool,
    /// The number of connections that this node dialled and that are up.
    pub stripes_up: usize,
    /// The configured number of connections.
    pub stripes: usize,
    /// The last RTT of one of them.
    pub round_trip: Option<Duration>,
    /// Why the last connection attempt failed. Cleared when a connection comes up.
    pub last_error: String,
}

impl Mesh {
    /// A mesh without links.
    #[must_use]
    pub(crate) fn new(parts: MeshParts) -> Arc<Self> {
        let metrics = MeshMetrics::default();
        Arc::new(Self {
            parts,
            links: ArcSwap::default(),
            incoming: Slots::default(),
            duplex: ArcSwap::default(),
            started_at: Instant::now(),
            connections: Default::default(),
            metrics,
        })
    }

    /// Starts dialling every other node, and returns the acceptor for their incoming links. Received packets go to `router`.
    #[must_use]
    pub(crate) fn start(
        self: &Arc<Self>,
        router: Arc<dyn PacketTaker<RoutedPacket>>,
        spawner: PacketSpawner,
        cancel: CancellationToken,
    ) -> LinkAcceptor {
        let context = Context { mesh: Arc::clone(self), router, spawner, cancel };
        context.spawner.spawn(supervisor::run(context.clone()));
        LinkAcceptor(context)
    }

    /// The state of each link, ordered by node ID.
    #[must_use]
    pub(crate) fn status(&self) -> Vec<LinkStatus> {
        let duplex = self.duplex.load();
        let is_reverse_up = |node| duplex.get(&node).into_iter().flatten().any(|stripe| stripe.is_up());
        let mut status: Vec<LinkStatus> = self.links.load().values().map(|link| link.status(is_reverse_up(link.node))).collect();
        status.sort_unstable_by_key(|link| link.node);
        status
    }

    /// Returns the metrics.
    #[must_use]
    pub(crate) const fn metrics(&self) -> &MeshMetrics {
        &self.metrics
    }

    fn link(&self, node: NodeId) -> Option<Arc<MeshLink>> {
        self.links.load().get(&node).cloned()
    }

    /// Changes the accepted connections on which packets can go to `node`.
    fn edit_duplex(&self, node: NodeId, edit: impl Fn(&mut Vec<Arc<Stripe>>)) {
        self.duplex.rcu(|duplex| {
            let mut duplex = HashMap::clone(duplex);
            edit(duplex.entry(node).or_default());
            duplex.retain(|_, stripes| !stripes.is_empty());
            duplex
        });
    }

    /// A connection to `node` that is up, preferably one that this node dialled.
    fn stripe_to(&self, node: NodeId) -> Option<Arc<Stripe>> {
        let dialled = self.links.load().get(&node)?.dialled().find(|stripe| stripe.is_up());
        dialled.or_else(|| self.duplex.load().get(&node)?.iter().find(|stripe| stripe.is_up()).cloned())
    }

    /// Queues a control frame for `node`. Returns false if that fails.
    fn send(&self, node: NodeId, frame: ControlFrame) -> bool {
        self.stripe_to(node).is_some_and(|stripe| stripe.outbox.push_control(frame).is_ok())
    }
}

impl NodeLinks for Mesh {
    fn is_up(&self, node: NodeId) -> bool {
        self.links.load().get(&node).is_some_and(|link| link.is_up()) || self.stripe_to(node).is_some()
    }

    fn forward_to(&self, node: NodeId, packet: RoutedPacket) -> Verdict<RoutedPacket> {
        self.forward_burst_to(node, packet, &mut BurstTail::default())
    }

    fn forward_burst_to(&self, node: NodeId, packet: RoutedPacket, tail: &mut BurstTail<'_>) -> Verdict<RoutedPacket> {
        let links = self.links.load();
        let Some(link) = links.get(&node) else { return Verdict::LinkDown(packet) };
        match link::forward_burst(&link.stripes, packet, tail) {
            Verdict::LinkDown(packet) => {
                link::forward_burst(self.duplex.load().get(&node).map_or(&[], Vec::as_slice), packet, tail)
            }
            verdict => verdict,
        }
    }

    fn tell_stale(&self, node: NodeId, stale: Stale) -> bool {
        self.send(node, ControlFrame::Stale(stale))
    }

    fn send_not_here(&self, node: NodeId, src: NodePublic, dst: NodePublic) {
        self.send(node, ControlFrame::NotHere { src, dst });
    }
}

/// Accepts the incoming links of other nodes: the mesh listener's connections with the ALPN `causeway-link/1`.
#[derive(Clone)]
pub(crate) struct LinkAcceptor(Context);

/// What a connection needs to run, whichever node dialled it.
#[derive(Clone)]
struct Context {
    mesh: Arc<Mesh>,
    router: Arc<dyn PacketTaker<RoutedPacket>>,
    spawner: PacketSpawner,
    cancel: CancellationToken,
}

impl std::fmt::Debug for LinkAcceptor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LinkAcceptor").finish_non_exhaustive()
    }
}

impl LinkAcceptor {
    /// [`Self::accept`] for a connection to the mesh port.
    pub(crate) fn accept_tls(&self, stream: causeway_control::MeshStream, peer: NodeId) {
        // Only an optimisation, for when it carries this node's packets.
        let _untuned = dial::tune(stream.get_ref().0);
        self.accept(large_reads::LargeReads::new(stream), peer);
    }

    /// Serves a link that `peer` dialled, on the packet runtime. `peer` is the node of the connection's certificate.
    ///
    /// As with clients, the socket should have been registered with the packet runtime's reactor.
    pub(crate) fn accept<Io>(&self, io: Io, peer: NodeId)
    where
        Io: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let Some(slot) = self.0.mesh.incoming.enter(peer, INCOMING_PER_NODE_MAX) else {
            self.0.mesh.metrics.refused("too_many_links");
            tracing::warn!(%peer, "refused a link: the peer node has too many");
            return;
        };
        let served = connection::serve(io, peer, self.0.clone());
        self.0.spawner.spawn(async move {
            served.await;
            drop(slot);
        });
    }
}

#[cfg(test)]
mod tests;
