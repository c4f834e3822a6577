//! The parts of a node that a protocol may use.

use std::sync::Arc;

use causeway_control::presence::{OwnerLog, PresenceView};
use causeway_control::{NodeSet, Published, Secrets, Status, TunnelWatch};
use causeway_proto::key::NodePrivate;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

use super::claims::Fleet;
use super::handles::ProtocolHandles;
use crate::base::config::Cidr;
use crate::base::lifecycle::health::Health;
use crate::base::lifecycle::tasks::Tasks;
use crate::base::telemetry::exporter::Exporter;
use crate::dataplane::clients::Registry;
use crate::dataplane::forward::Accounting;
use crate::dataplane::limits::connections::{ConnectionGate, ConnectionLimits};
use crate::dataplane::mesh::protocols::Protocols;
use crate::dataplane::mesh::streams::Streams;
use crate::dataplane::networks::Networks;
use crate::dataplane::pump::PacketSpawner;
use crate::dataplane::router::Router;
use crate::server::admission::Admission;
use crate::server::certificates::ServerCertificate;
use crate::server::http::Site;
use crate::server::listener::acceptor::Acceptor;
use crate::server::listener::advertise::Advertise;
use crate::server::listener::gate::Gate;
use crate::server::listener::metrics::IngressMetrics;

/// Passed to each protocol when it starts.
pub(crate) struct NodeContext {
    /// The runtime on which handshakes and requests run.
    pub control: Handle,
    /// The runtime that forwards packets, and whose reactor owns their sockets.
    pub packet: Handle,
    /// Spawns and tracks the node's tasks, and cancels them at shutdown.
    pub tasks: Tasks,
    /// Open while the node accepts new clients. It closes during a drain or a shutdown, without affecting connected clients.
    pub accepting: Arc<Gate>,
    /// Open while clients can use the node. Otherwise the listeners must refuse connections.
    pub gate: Arc<Gate>,
    /// Where a protocol reports its problems.
    pub health: Health,
    /// Where a protocol registers its metrics.
    pub exporter: Exporter,
    /// The metrics that all listeners share.
    pub ports: IngressMetrics,
    /// The connection string of each listener whose address alone is not enough, by listener name. Operators see it in place of
    /// the address, and other nodes receive it.
    pub published: watch::Sender<Published>,

    /// The node's advertised address.
    pub advertise: Advertise,
    /// This node's DERP private key.
    pub server_key: NodePrivate,
    /// The certificate that clients verify.
    pub certificate: Arc<ServerCertificate>,
    /// Accepts TLS connections with `certificate`.
    pub tls: TlsAcceptor,
    /// The state of the HTTP endpoints.
    pub site: Arc<Site>,

    /// Where a protocol registers handles for the operator API and for protocols that start after it.
    pub handles: ProtocolHandles,
    /// Admission control.
    pub admission: Arc<dyn Admission>,
    /// The networks, which count and limit the traffic of their clients.
    pub(crate) networks: Arc<Networks>,
    /// This node's presence claims.
    pub claims: OwnerLog,
    /// The presence claims of all nodes.
    pub view: Arc<PresenceView>,
    /// Opens byte streams to other nodes.
    pub streams: Arc<Streams>,
    /// Where a protocol registers handlers for streams from other nodes.
    pub protocols: Protocols,
    /// The certificates that the fleet's tx3 relays share.
    pub tx3_identities: Secrets,
    /// The fleet's tunnel settings.
    pub tunnels: TunnelWatch,
    /// The fleet's nodes, as this node sees them.
    pub(crate) status: Status,
    /// The nodes' records, with notification of changes.
    pub(crate) nodes: watch::Receiver<Arc<NodeSet>>,
    /// The DERP clients connected to this node.
    pub clients: Arc<Registry>,
    /// The packet router.
    pub router: Arc<Router>,
    /// The node's packet accounting.
    pub accounting: Arc<Accounting>,
    /// Spawns the tasks that forward packets.
    pub spawner: PacketSpawner,
}

impl NodeContext {
    /// An acceptor for the listener called `name`, behind these load balancers.
    #[must_use]
    pub(crate) fn acceptor(&self, name: &'static str, limits: ConnectionLimits, balancers: Vec<Cidr>) -> Acceptor {
        let gate = ConnectionGate::new(limits);
        Acceptor { balancers, ..Acceptor::new(name, gate, [&self.control, &self.packet], &self.tasks, &self.ports) }
    }

    /// Returns a check of whether clients can verify the node's certificate.
    #[must_use]
    pub(crate) fn certificate_check(&self) -> Box<dyn Fn() -> bool + Send + Sync> {
        let standing = self.certificate.standing();
        Box::new(move || !standing.borrow().must_step_aside())
    }

    /// A handle for claims and for streams to other nodes.
    #[must_use]
    pub(crate) fn fleet(&self) -> Fleet {
        Fleet { claims: self.claims.clone(), view: Arc::clone(&self.view), streams: Arc::clone(&self.streams) }
    }
}

impl std::fmt::Debug for NodeContext {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeContext").field("health", &self.health).finish_non_exhaustive()
    }
}
