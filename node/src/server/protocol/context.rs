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
pub struct NodeContext {
    /// Where handshakes and requests run.
    pub control: Handle,
    /// Where packets move, and whose reactor their sockets belong to.
    pub packet: Handle,
    /// Root of the tasks.
    pub tasks: Tasks,
    /// Whether the node takes clients: not while it is drained, nor when it is about to end. Who is inside stays.
    pub accepting: Arc<Gate>,
    /// Whether clients can use the node: others must find the door closed.
    pub gate: Arc<Gate>,
    /// Where a door says what is amiss.
    pub health: Health,
    /// Where a door registers what it counts.
    pub exporter: Exporter,
    /// What every port counts.
    pub ports: IngressMetrics,
    /// What clients type to reach a listener, by its name, where its address alone would not do. Operators see it instead, and other nodes hear
    /// it.
    pub published: watch::Sender<Published>,

    /// What clients are told about how to reach this node.
    pub advertise: Advertise,
    /// This node's key towards DERP clients.
    pub server_key: NodePrivate,
    /// The certificate that clients verify.
    pub certificate: Arc<ServerCertificate>,
    /// TLS with that certificate.
    pub tls: TlsAcceptor,
    /// What HTTP answers from.
    pub site: Arc<Site>,

    /// Where a protocol registers handles for the operator API and for protocols that start after it.
    pub handles: ProtocolHandles,
    /// Who may log in.
    pub admission: Arc<dyn Admission>,
    /// The networks, which count and limit the traffic of their clients.
    pub(crate) networks: Arc<Networks>,
    /// What this node claims.
    pub claims: OwnerLog,
    /// Who holds which key.
    pub view: Arc<PresenceView>,
    /// Opens byte streams to other nodes.
    pub streams: Arc<Streams>,
    /// Where a door says which byte streams of other nodes it takes.
    pub protocols: Protocols,
    /// The certificates that the fleet's tx3 relays share.
    pub tx3_identities: Secrets,
    /// The fleet's tunnel settings.
    pub tunnels: TunnelWatch,
    /// The fleet's nodes, as this node sees them.
    pub(crate) status: Status,
    /// Their records, as they change.
    pub(crate) nodes: watch::Receiver<Arc<NodeSet>>,
    /// The DERP clients here.
    pub clients: Arc<Registry>,
    /// Where packets go.
    pub router: Arc<Router>,
    /// The node's packet accounting.
    pub accounting: Arc<Accounting>,
    /// Starts what moves packets.
    pub spawner: PacketSpawner,
}

impl NodeContext {
    /// An acceptor for the listener called `name`, behind these load balancers.
    #[must_use]
    pub fn acceptor(&self, name: &'static str, limits: ConnectionLimits, balancers: Vec<Cidr>) -> Acceptor {
        let gate = ConnectionGate::new(limits);
        Acceptor { balancers, ..Acceptor::new(name, gate, [&self.control, &self.packet], &self.tasks, &self.ports) }
    }

    /// Returns a check of whether clients can verify the node's certificate.
    #[must_use]
    pub fn certificate_check(&self) -> Box<dyn Fn() -> bool + Send + Sync> {
        let standing = self.certificate.standing();
        Box::new(move || !standing.borrow().must_step_aside())
    }

    /// The way to other nodes.
    #[must_use]
    pub fn fleet(&self) -> Fleet {
        Fleet { claims: self.claims.clone(), view: Arc::clone(&self.view), streams: Arc::clone(&self.streams) }
    }
}

impl std::fmt::Debug for NodeContext {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeContext").field("health", &self.health).finish_non_exhaustive()
    }
}
