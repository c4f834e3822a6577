//! A test node that connects to others over real sockets and mutual TLS.

use std::net::SocketAddr;
use std::sync::Arc;

use causeway_control::identity::{FleetTrust, NodeKey};
use causeway_control::presence::{OwnerLog, PresenceView, WatchInput};
use causeway_control::{Alpn, MeshKeys, MeshTls, NodeEntry, NodeSet};
use causeway_proto::enrolment::Incarnation;
use causeway_proto::id::{NodeId, RegionId};
use causeway_proto::key::MeshKey;
use causeway_rpc::v1;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tonic::service::Routes;

use super::{EPOCH, LoneNode};
use crate::app::mesh_port::{LABEL, MeshPort, MeshPortParts};
use crate::base::lifecycle::tasks::Tasks;
use crate::dataplane::clients::Registry;
use crate::dataplane::mesh::protocols::Protocols;
use crate::dataplane::mesh::streams::{StreamParts, Streams};
use crate::dataplane::mesh::{Mesh, MeshParts};
use crate::dataplane::pump::PacketSpawner;
use crate::dataplane::pump::queues::PumpShared;
use crate::dataplane::router::Router;
use crate::ingress::enrolment::responder::EnrolmentResponder;
use crate::server::listener::metrics::IngressMetrics;
use crate::server::listener::tcp::Listener;

/// A [`LoneNode`] with a mesh port on loopback, and mesh links to the nodes passed to [`meet`](Self::meet). Dropping it ends its
/// tasks.
#[derive(Debug)]
pub(crate) struct LinkedNode {
    /// The node's ID.
    pub id: NodeId,
    /// Its mesh port.
    pub addr: SocketAddr,
    /// Its mutual TLS identity and trust.
    pub tls: Arc<MeshTls>,
    /// The nodes it knows.
    pub nodes: watch::Sender<Arc<NodeSet>>,
    /// The presence claims of all nodes.
    pub view: Arc<PresenceView>,
    /// The node's own claims.
    pub log: OwnerLog,
    /// Its clients.
    pub registry: Arc<Registry>,
    /// Packet accounting and the queues' memory budget.
    pub pump: PumpShared,
    /// Its router.
    pub router: Arc<Router>,
    /// The node's mesh links.
    pub mesh: Arc<Mesh>,
    /// Opens byte streams to other nodes.
    pub streams: Arc<Streams>,
    /// Its tasks.
    pub tasks: Tasks,
}

impl LinkedNode {
    /// Starts a node with `mesh_key`, in a region of its own. `seed` determines its identity. It accepts packet links, gRPC
    /// without any service, and the protocols that `add` registers.
    ///
    /// # Panics
    /// There is no port left, or a protocol cannot be added.
    pub(crate) fn start(seed: u8, mesh_key: &MeshKey, add: impl FnOnce(&mut Protocols)) -> Self {
        let tls = Arc::new(MeshTls::new(FleetTrust::new(mesh_key, None), NodeKey::from_seed(&[seed; 32])));
        let id = tls.identity().node_id;
        let lone = LoneNode::new(id, RegionId(u64::from(seed)));
        let (nodes, node_set) = watch::channel(Arc::new(NodeSet::new(id, [])));
        let (tasks, here, metrics) = (Tasks::default(), Handle::current(), IngressMetrics::default());
        let mesh = Mesh::new(MeshParts {
            own: id,
            epoch: EPOCH,
            tls: Arc::clone(&tls),
            nodes: node_set.clone(),
            view: Arc::clone(&lone.view),
            pump: lone.pump.clone(),
            stripes: 2,
        });
        let router = lone.router(Arc::clone(&mesh) as _);
        let spawner = PacketSpawner::new(tasks.tracker.clone(), here.clone());
        let links = mesh.start(Arc::clone(&router) as _, spawner, tasks.cancel.clone());
        let parts = StreamParts { tls: Arc::clone(&tls), nodes: node_set, packet: here.clone(), cancel: tasks.cancel.clone() };
        let streams = Streams::new(parts);
        let mut protocols = Protocols::new(Arc::clone(&streams));
        let take_link = move |connection, peer: causeway_control::PeerIdentity| links.accept_tls(connection, peer.node_id);
        protocols.add_connections(Alpn::LINK, take_link).expect("it is the first");
        add(&mut protocols);
        let enrolment = EnrolmentResponder::new("linked", Incarnation::default(), MeshKeys::new(mesh_key.clone(), None));
        let enrolment = enrolment.expect("a certificate of the moment");
        let parts = MeshPortParts {
            tls: Arc::clone(&tls),
            routes: Routes::default(),
            protocols,
            enrolment,
            control: here.clone(),
            packet: here.clone(),
            tasks: tasks.clone(),
            metrics: metrics.clone(),
        };
        let port = MeshPort::open(parts, tokio_util::sync::CancellationToken::new());
        let port = port.expect("nobody else takes gRPC");
        let listener = Listener::bind("mesh.listen", SocketAddr::from(([127, 0, 0, 1], 0))).expect("a port is free");
        let addr = listener.local_addr();
        let take = move |socket, remote| port.take(socket, remote);
        tasks.spawn_on(&here, listener.run(tasks.cancel.clone(), metrics.accept(LABEL), take));
        let LoneNode { view, log, registry, pump, .. } = lone;
        Self { id, addr, tls, nodes, view, log, registry, pump, router, mesh, streams, tasks }
    }

    /// Gives this node the addresses of the others.
    pub(crate) fn meet(&self, others: &[(NodeId, SocketAddr)]) {
        let entries = others.iter().map(|(id, addr)| NodeEntry {
            record: v1::NodeRecord { node_id: id.0, mesh_addr: addr.to_string(), ..v1::NodeRecord::default() },
            admitted: true,
            fenced: false,
        });
        self.nodes.send_replace(Arc::new(NodeSet::new(self.id, entries)));
    }

    /// Applies all presence claims of `other` to this node's view, and records that `other` can reach the nodes in `hears`.
    ///
    /// # Panics
    /// The log is longer than a node keeps, or refused.
    pub(crate) fn hear(&self, other: &Self, hears: &[NodeId]) {
        let mut hears = hears.to_vec();
        hears.sort_unstable();
        let batch = other.log.ops_from(1, 1 << 20).expect("it is short");
        let delta = WatchInput::Delta { first_seq: 1, ops: batch.ops };
        let now = tokio::time::Instant::now().into_std();
        for input in [WatchInput::Hello { boot_id: other.log.identity().boot_id }, delta, WatchInput::Heartbeat { hears }] {
            self.view.ingest_watch(other.id, EPOCH, input, now).expect("it is in order");
        }
    }
}

impl Drop for LinkedNode {
    fn drop(&mut self) {
        self.tasks.cancel.cancel();
    }
}
