//! The packet path: clients, mesh links and the router between them.

use std::sync::Arc;

use causeway_control::{Alpn, Handles};
use causeway_proto::key::NodePrivate;
use prometheus_client::registry::Registry as MetricsRegistry;
use tokio_util::sync::CancellationToken;

use super::settings::Config;
use crate::admin::operator::PacketParts;
use crate::base::lifecycle::clock::wall_clock;
use crate::base::lifecycle::runtimes::Runtimes;
use crate::base::lifecycle::tasks::Tasks;
use crate::base::telemetry::traces::sample;
use crate::dataplane::clients::{self, Announce, Registry, RegistryParts};
use crate::dataplane::derp_mesh::{self, DerpMeshParts, Derpers};
use crate::dataplane::forward::links::NodeLinks;
use crate::dataplane::mesh::protocols::{ProtocolError, Protocols};
use crate::dataplane::mesh::streams::{StreamParts, Streams};
use crate::dataplane::mesh::{LinkAcceptor, Mesh, MeshParts};
use crate::dataplane::networks::Networks;
use crate::dataplane::pump::PacketSpawner;
use crate::dataplane::pump::queues::{MemoryBudget, PumpShared};
use crate::dataplane::router::metrics::PacketCollector;
use crate::dataplane::router::{Router, RouterParts};

/// The parts of the packet path.
pub(super) struct PacketPath {
    pub(super) pump: PumpShared,
    pub(super) registry: Arc<Registry>,
    mesh: Arc<Mesh>,
    pub(super) derpers: Arc<Derpers>,
    pub(super) router: Arc<Router>,
    acceptor: LinkAcceptor,
    pub(super) streams: Arc<Streams>,
    pub(super) spawner: PacketSpawner,
}

impl PacketPath {
    pub(super) fn start(
        config: &Config,
        control: &Handles,
        runtimes: &Runtimes,
        tasks: &Tasks,
        hurry: CancellationToken,
    ) -> Self {
        let budget = MemoryBudget::new(config.limits.queue_bytes_total);
        let pump = PumpShared { accounting: Arc::default(), budget: Arc::new(budget) };
        let own = control.identity.node_id;
        let parts = RegistryParts {
            owner_log: control.owner_log.clone(),
            view: Arc::clone(&control.view),
            clock: Arc::new(wall_clock),
            pump: pump.clone(),
            announce: config.derp_mesh.as_ref().map_or(Announce::Region, |mesh| mesh.announce),
        };
        let registry = Registry::with_networks(parts, Arc::new(Networks::metered()), hurry);
        registry.set_pacing(config.limits.pacing);
        let derpers = Derpers::new(Arc::clone(&registry), config.derp_mesh.as_ref().map_or(0, |mesh| mesh.keys_max));
        let mesh = Mesh::new(MeshParts {
            own,
            epoch: control.epoch,
            tls: Arc::clone(&control.mesh_tls),
            nodes: control.nodes.clone(),
            view: Arc::clone(&control.view),
            pump: pump.clone(),
            stripes: config.mesh.stripes,
        });
        let router = Router::new(RouterParts {
            own,
            registry: Arc::clone(&registry),
            view: Arc::clone(&control.view),
            links: Arc::clone(&mesh) as Arc<dyn NodeLinks>,
            derpers: Arc::clone(&derpers),
            accounting: Arc::clone(&pump.accounting),
            sampler: sample,
        });
        let spawner = PacketSpawner::new(tasks.tracker.clone(), runtimes.packet().clone());
        let acceptor = mesh.start(Arc::clone(&router) as _, spawner.clone(), tasks.cancel.clone());
        let events = clients::events::follow(Arc::clone(&registry), Arc::clone(&control.view), own, tasks.cancel.clone());
        tasks.spawn_on(runtimes.control(), events);
        let streams = Streams::new(StreamParts {
            tls: Arc::clone(&control.mesh_tls),
            nodes: control.nodes.clone(),
            packet: runtimes.packet().clone(),
            cancel: tasks.cancel.clone(),
        });
        Self { pump, registry, mesh, derpers, router, acceptor, streams, spawner }
    }

    /// The handlers for the mesh protocols other than gRPC. Client protocols add their own later.
    pub(super) fn protocols(&self) -> Result<Protocols, ProtocolError> {
        let mut protocols = Protocols::new(Arc::clone(&self.streams));
        let links = self.acceptor.clone();
        protocols.add_connections(Alpn::LINK, move |connection, peer| links.accept_tls(connection, peer.node_id))?;
        Ok(protocols)
    }

    pub(super) fn for_operators(&self) -> PacketParts {
        PacketParts { registry: Arc::clone(&self.registry), mesh: Arc::clone(&self.mesh), router: Arc::clone(&self.router) }
    }

    /// Registers the metrics of the packet path.
    pub(super) fn register(&self, registry: &mut MetricsRegistry) {
        self.router.metrics().register(registry);
        self.registry.metrics().register(registry);
        self.registry.networks().register_metrics(registry);
        self.mesh.metrics().register(registry);
        self.streams.metrics().register(registry);
        self.derpers.metrics().register(registry);
        registry.register_collector(Box::new(PacketCollector(Arc::clone(&self.pump.accounting))));
    }

    /// Dials the configured `derper` servers (Tailscale's own DERP relay) to mesh with them.
    pub(super) fn dial_derpers(&self, config: &Config, server_key: &NodePrivate, control: &Handles, tasks: &Tasks) {
        let Some(mesh) = &config.derp_mesh else { return };
        let parts = DerpMeshParts {
            server_key: server_key.clone(),
            mesh_key: mesh.key.clone(),
            trust: mesh.trust.clone(),
            nodes: control.nodes.clone(),
            derpers: Arc::clone(&self.derpers),
            pump: self.pump.clone(),
            spawner: self.spawner.clone(),
            cancel: tasks.cancel.clone(),
        };
        derp_mesh::start(&parts, &mesh.with);
    }
}
