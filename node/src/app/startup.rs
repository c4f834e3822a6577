//! Builds a node's parts and connects them, in stages.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use causeway_control::{ControlPlane, Handles, Published, incarnation, mesh_key_file, standalone_key, standalone_key_file};
use causeway_proto::checks::Code;
use causeway_proto::key::{NodePrivate, NodePublic};
use causeway_rpc::wire::v1;
use futures::FutureExt;
use prometheus_client::registry::Registry as MetricsRegistry;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

use super::doors::OpenDoors;
use super::entries::Entries;
use super::growth::ClosedMeshPort;
use super::host::{DerpListener, Serving};
use super::listeners::{Bound, Listeners, Takers};
use super::moves::{self, Stopper, Surveyor};
use super::packets::PacketPath;
use super::reach::{self, MapPin, Reach};
use super::record;
use super::reload::metrics::ConfigMetrics;
use super::settings::{Config, FileConfig};
use super::{bootstrap, conditions, disk};
use crate::admin::fanout::OtherNodes;
use crate::admin::invitations::Invitations;
use crate::admin::links::Links;
use crate::admin::monitor::{EventLog, Monitor, MonitorService};
use crate::admin::operator::server::{OperatorPort, OperatorServer, OperatorSocket, SocketError};
use crate::admin::operator::{
    BackupService, ConfigurationService, KeyFiles, MaintenanceService, NetworksService, OperatorParts, OperatorService,
    ReadConfig, ReloadHandle, TokenPort, TunnelsService, Tx3Service,
};
use crate::admin::policy::{Enforcer, PolicySyncService};
use crate::admin::usage::{Handover, Owner, Usage, Wire};
use crate::admin::{prober, sampler};
use crate::app::mesh_port::{MeshPort, MeshPortParts};
use crate::base::config::Files;
use crate::base::lifecycle::clock::wall_clock;
use crate::base::lifecycle::health::{Cause, Health};
use crate::base::lifecycle::ready_file::{self, Ready};
use crate::base::lifecycle::runtimes::Runtimes;
use crate::base::lifecycle::tasks::Tasks;
use crate::base::telemetry::export::EXPORTING_TRACES;
use crate::base::telemetry::exporter::{Exporter, registry};
use crate::base::telemetry::grpc::TraceLayer;
use crate::dataplane::clients::Registry;
use crate::dataplane::mesh::protocols::Protocols;
use crate::dataplane::networks::pushed::PushedNames;
use crate::dataplane::router::explain::RoutingService;
use crate::ingress::derp::frontend::Frontend;
use crate::ingress::derp::server_key::server_key;
use crate::ingress::enrolment::responder::EnrolmentResponder;
use crate::server::admission::{self, Policy};
use crate::server::certificates::config::Tls;
use crate::server::certificates::{Expected, ServerCertificate};
use crate::server::debug::{DebugPages, DebugParts};
use crate::server::http::bootstrap_dns::SystemResolver;
use crate::server::http::metrics_port::{METRICS, MetricsPort};
use crate::server::http::{BootstrapDns, DebugEndpoint, DerpMapDocument, Site};
use crate::server::listener::addresses::Listing;
use crate::server::listener::metrics::IngressMetrics;
use crate::server::protocol::context::NodeContext;
use crate::server::protocol::handles::ProtocolHandles;

/// What must be kept while the node runs.
pub(super) struct Node {
    pub(super) control: Handles,
    pub(super) certificate: Arc<ServerCertificate>,
    pub(super) policy: Arc<Enforcer>,
    pub(super) key_files: Arc<KeyFiles>,
    pub(super) networks: NetworksService,
    pub(super) doors: Arc<OpenDoors>,
    pub(super) stopper: Stopper,
    pub(super) config_metrics: ConfigMetrics,
    pub(super) listing: Listing,
    pub(super) serving: Serving,
}

/// What every stage needs.
pub(super) struct Startup<'a> {
    pub(super) config: &'a Config,
    pub(super) file: &'a FileConfig,
    pub(super) runtimes: &'a Runtimes,
    pub(super) tasks: &'a Tasks,
    /// Fires if clients wait for the next process, so that this one must not wait for the network.
    pub(super) hurry: CancellationToken,
    pub(super) metrics: IngressMetrics,
}

/// How the node authenticates itself to clients.
struct Identity {
    server_key: NodePrivate,
    certificate: Arc<ServerCertificate>,
    pin: Option<MapPin>,
    tls: TlsAcceptor,
}

/// The parts that run before any listener is served.
struct Core {
    identity: Identity,
    entries: Option<Entries>,
    control: Handles,
    packets: PacketPath,
    policy: Arc<Enforcer>,
    networks: NetworksService,
    health: Health,
    exporter: Exporter,
    config_metrics: ConfigMetrics,
}

impl Startup<'_> {
    /// Starts the node and serves `listeners`.
    pub(super) async fn run(self, listeners: Listeners, reload: ReloadHandle, read_config: ReadConfig) -> anyhow::Result<Node> {
        let mut core = self.core(&listeners.bound).await?;
        let mut context = self.context(&core, self.site(&core, &listeners.bound))?;
        let links = Links::start(&self.config.node.data_dir, &core.control, Arc::clone(&core.policy.admission), &context);
        Invitations::start(&core.control, Arc::clone(&core.policy), &context);
        let client_listeners = moves::Listeners::new(&core.control, &context);
        let listing = Listing::new(addresses(self.config, &listeners), context.published.subscribe());

        // The operator socket can fail to bind, so it comes before the first client.
        let (packets, standalone) = (core.packets.for_operators(), self.config.node.standalone);
        let probes = prober::start(self.config.prober.as_ref(), &self.config.node.data_dir, &core.control, &context);
        context.handles.register(probes.clone());
        links.report_facts(Arc::clone(&packets.mesh), &context);
        sampler::start(Arc::clone(&packets.mesh), Arc::clone(&core.policy), probes.clone(), &context);
        let events = EventLog::open(&self.config.node.data_dir, &self.config.node.name);
        let monitor = Monitor::start(
            &core.control,
            Arc::clone(&packets.mesh),
            &context,
            listing.clone(),
            probes.clone(),
            events,
            links.clone(),
        );
        let reload = reload.under(core.policy.subscribe());
        let operator_parts = OperatorParts::new(&core.control, packets, &context, listing.clone(), reload, standalone);
        let key_files = Arc::new(self.key_files());
        let backup = BackupService {
            read_config,
            mesh_keys: core.control.mesh_keys.clone(),
            files: Arc::clone(&key_files),
            others: OtherNodes::new(&core.control),
        };
        context.handles.register(backup.clone());
        let routes = mesh_routes(&core, &operator_parts, monitor, backup).add_service(links.server());
        let drain = operator_parts.drain.clone();
        let operator = self.operator_server(operator_parts.clone(), &core.control).await?;

        let doors = Arc::new(listeners.doors.open(&mut context)?);
        TokenPort::mount(operator_parts, core.control.mesh_keys.clone(), self.runtimes.control().clone())?;
        if let Some(entries) = core.entries.take() {
            entries.start(&core.control, links.clone(), key_files.replaced.clone(), &context);
        }
        conditions::add_rejections(&context, links.clone());
        let surveyor = Surveyor {
            admission: Arc::clone(&core.policy.admission),
            clients: Arc::clone(&context.clients),
            is_behind_proxy: reach::may_be_proxied(self.config, &listeners.bound),
            links,
            peers: core.control.peers.clone(),
            probes,
            status: core.control.status.clone(),
        };
        let stopper = moves::Parts {
            admin: core.control.admin.clone(),
            desk: drain,
            doors: Arc::clone(&doors),
            handover: self.share_usage(&core),
            listeners: client_listeners,
            surveyor,
            usage: Arc::clone(&core.networks.usage),
        }
        .start(&context);
        let runtime = self.runtimes.control();
        let metrics = MetricsPort::new(context.site, runtime.clone(), self.tasks.clone());
        let mesh = self.mesh_port(&core.control, routes, context.protocols)?;
        if self.config.mesh.listen.is_none() {
            context.handles.register(self.closed_mesh_port(&core.control, &mesh).spawn());
        }
        listeners.own.serve(self.tasks, runtime, &self.metrics, Takers { metrics, mesh, operator });
        self.maintain_certificate(&core);
        if self.file.enrolment.bootstrap_expect > 0 {
            let form = bootstrap::form_fleet(&core.control, self.file.enrolment.bootstrap_expect);
            self.tasks.spawn_on(runtime, self.tasks.cancel.clone().run_until_cancelled_owned(form).map(drop));
        }

        let Core { identity, control, packets, policy, networks, config_metrics, .. } = core;
        let serving = Serving {
            ready: ready(self.config, &control, listing.now(), &identity.server_key.public()),
            view: Arc::clone(&control.view),
            router: packets.router,
            derpers: packets.derpers,
            accounting: packets.pump.accounting,
            frontend: context.handles.get::<Arc<Frontend>>().as_ref().map(Arc::downgrade).unwrap_or_default(),
            server_key: identity.server_key.public(),
        };
        Ok(Node {
            control,
            certificate: identity.certificate,
            policy,
            key_files,
            networks,
            doors,
            stopper,
            config_metrics,
            listing,
            serving,
        })
    }

    async fn core(&self, bound: &Bound) -> anyhow::Result<Core> {
        restrict_files(&self.config.node.data_dir);
        let identity = self.identity(bound)?;
        let reach = Reach::new(self.config, bound);
        let pin = identity.pin.as_ref().and_then(MapPin::published);
        let mut record = record::node_record(self.config, bound, &reach, &identity.server_key.public(), pin);
        let entries = Entries::load(self.config, bound, &identity.certificate, &mut record, &self.tasks.cancel);
        let control = self.control_plane(bound, record, &identity).await?;
        if let Some(entries) = &entries {
            entries.announce_own_port(&control.status);
        }
        let packets = PacketPath::start(self.config, &control, self.runtimes, self.tasks);
        packets.dial_derpers(self.config, &identity.server_key, &control, self.tasks);
        let policy = self.policy(&control, &packets.registry);
        let health = health(&control, &identity.certificate, reach, &policy);
        if let Some(entries) = &entries {
            entries.report_to(&health);
        }
        let config_metrics = ConfigMetrics::default();
        let exporter = Exporter::new(metrics_registry(&self.metrics, &control, &packets, &policy.admission, &config_metrics));
        let networks = self.usage_and_names(bound, &control, &packets, &policy, &health, &exporter);
        Ok(Core { identity, entries, control, packets, policy, networks, health, exporter, config_metrics })
    }

    /// Starts recording usage, loads the pushed machine names, and returns the service that reports both.
    fn usage_and_names(
        &self,
        bound: &Bound,
        control: &Handles,
        packets: &PacketPath,
        policy: &Enforcer,
        health: &Health,
        exporter: &Exporter,
    ) -> NetworksService {
        let (node, registry) = (&self.config.node, Arc::clone(&packets.registry));
        let pushed = Arc::new(PushedNames::new(&node.data_dir));
        pushed.load(registry.networks());
        let owner = Owner { node_id: control.identity.node_id.0, name: node.name.clone(), region_id: self.config.region.id.0 };
        let wire = Wire::new(Arc::clone(&packets.pump.accounting), Arc::clone(registry.networks().egress()))
            .with_sockets(bound.all.get(METRICS).map(SocketAddr::port));
        let usage = Usage::new(&node.data_dir, &policy.enforced().rules.limits, Arc::clone(&registry), owner, wire);
        policy.usage.get_or_init(|| Arc::clone(&usage));
        exporter.add(|metrics| usage.budget.register_metrics(metrics));
        let watched = Arc::clone(&usage);
        health.add_check(Code::UsageLost, move || watched.warnings());
        let watched = Arc::clone(&usage);
        let rules = policy.subscribe();
        health.add_findings(move || {
            let is_in_policy = rules.borrow().overrides("limits.egress_bytes_per_month");
            watched.budget.warning(is_in_policy).into_iter().collect()
        });
        self.tasks.spawn_on(self.runtimes.control(), Arc::clone(&usage).run(self.tasks.cancel.clone()));
        NetworksService {
            name: node.name.clone(),
            registry,
            admission: Arc::clone(&policy.admission),
            usage,
            pushed,
            fleet: Some(OtherNodes::new(control)),
        }
    }

    /// Starts copying usage to other nodes.
    fn share_usage(&self, core: &Core) -> Handover {
        let handover = Handover::new(Arc::clone(&core.networks.usage), OtherNodes::new(&core.control));
        let copy = handover.clone().run(core.control.status.clone());
        self.tasks.spawn_on(self.runtimes.control(), self.tasks.cancel.clone().run_until_cancelled_owned(copy).map(drop));
        handover
    }

    fn identity(&self, bound: &Bound) -> anyhow::Result<Identity> {
        let server_key = server_key(&self.config.derp)?;
        let names = record::certificate_names(&self.config.advertise);
        let certificate = ServerCertificate::load(&self.config.tls, &names, &server_key.public(), wall_clock())?;
        let tls = TlsAcceptor::from(certificate.server_config()?);
        let pin = MapPin::new(self.config, bound, &certificate);
        Ok(Identity { server_key, certificate, pin, tls })
    }

    /// Starts the control plane. From then on the certificate is checked against the DERP map.
    async fn control_plane(&self, bound: &Bound, record: v1::NodeRecord, identity: &Identity) -> anyhow::Result<Handles> {
        let config = self.config;
        let mut settings = record::control_config(config, record);
        if let Some(file) = self.standalone_key_file() {
            match standalone_key(&config.node.data_dir) {
                Ok(key) => settings.mesh_key = key,
                Err(error) => {
                    tracing::warn!(file = %file.display(), %error, "failed to load the key that seals the policy and backups")
                }
            }
        }
        let control = ControlPlane::start(settings, record::control_deps(self.tasks)).await?;
        if bound.derp_listener == DerpListener::Node {
            let proxied = reach::ends_tls_elsewhere(config);
            let expected =
                Expected::new(config.region.id, &config.advertise, bound.derp.port(), proxied, control.derp_map.clone());
            identity.certificate.expect(expected, wall_clock());
        }
        Ok(control)
    }

    /// The key that stands in for the mesh key, if the node has none.
    fn standalone_key_file(&self) -> Option<PathBuf> {
        self.file.mesh_key_place(Files::Here).is_empty().then(|| standalone_key_file(&self.config.node.data_dir))
    }

    fn key_files(&self) -> KeyFiles {
        let Config { node, tls, derp, advertise, .. } = self.config;
        KeyFiles {
            certificate: if let Tls::SelfSigned { file } = tls {
                Some((file.clone(), record::certificate_names(advertise)))
            } else {
                None
            },
            relay_key: self.file.tx3.identity_path(&node.data_dir),
            server_key: derp.server_key_file.clone(),
            standalone_key: self.standalone_key_file(),
            replaced: CancellationToken::new(),
        }
    }

    /// Starts the admission policy, and the tasks that reload its lists and recheck connected clients.
    fn policy(&self, control: &Handles, clients: &Arc<Registry>) -> Arc<Enforcer> {
        let (runtime, tasks) = (self.runtimes.control(), self.tasks);
        let enforcer =
            Enforcer::start(self.config.local(self.file), &self.config.node.data_dir, control, clients, runtime, tasks);
        let policy = Arc::clone(&enforcer.admission);
        tasks.spawn_on(runtime, admission::watch::lists(Arc::clone(&policy), tasks.cancel.clone()));
        tasks.spawn_on(runtime, admission::watch::services(Arc::clone(&policy), tasks.cancel.clone()));
        tasks.spawn_on(runtime, admission::watch::outages(Arc::clone(&policy), tasks.cancel.clone()));
        let recheck = admission::watch::clients(Arc::clone(&policy), Arc::clone(clients), tasks.cancel.clone());
        tasks.spawn_on(runtime, recheck);
        enforcer
    }

    /// The state behind the HTTP endpoints.
    fn site(&self, core: &Core, bound: &Bound) -> Arc<Site> {
        let config = self.config;
        let status = core.control.status.clone();
        Arc::new(Site {
            node_name: config.node.name.clone(),
            host_name: config.advertise.host_name.clone(),
            https_port: config.advertise.derp_port.unwrap_or(bound.derp.port()),
            home: config.http.home.clone(),
            plain_serves_derp: config.derp.plain_http_serves_derp,
            trusted_proxies: config.http.trusted_proxies.clone(),
            debug: self.debug_endpoint(core),
            bootstrap_dns: self.bootstrap_dns(&core.health),
            derp_map: DerpMapDocument::new(core.control.derp_map.clone(), move || status.doors()),
            challenges: core.identity.certificate.challenges(),
            clock: wall_clock,
            health: core.health.clone(),
            exporter: core.exporter.clone(),
            metrics: self.metrics.clone(),
        })
    }

    fn debug_endpoint(&self, core: &Core) -> DebugEndpoint {
        let pages = DebugPages::new(DebugParts {
            exporter: core.exporter.clone(),
            registry: Arc::clone(&core.packets.registry),
            view: Arc::clone(&core.control.view),
            admission: Arc::<Policy>::clone(&core.policy.admission),
            server_key: core.identity.server_key.public(),
            started: wall_clock(),
            clock: wall_clock,
        });
        DebugEndpoint {
            networks: self.config.http.debug_networks.clone(),
            key: self.config.http.debug_key.clone(),
            has_mesh_key: self.config.derp_mesh.is_some(),
            started: tokio::time::Instant::now(),
            pages,
        }
    }

    /// Starts resolving the configured names for clients without DNS.
    fn bootstrap_dns(&self, health: &Health) -> Arc<BootstrapDns> {
        let dns = BootstrapDns::new(self.metrics.bootstrap_dns().clone());
        if let Some(names) = &self.config.bootstrap_dns {
            health.add_job(&dns.refreshing);
            let resolver = SystemResolver::new(&names.servers);
            let refresh = Arc::clone(&dns).keep_fresh(names.clone(), resolver, self.tasks.cancel.clone());
            self.tasks.spawn_on(self.runtimes.control(), refresh);
        }
        dns
    }

    /// What the protocols receive when they start.
    fn context(&self, core: &Core, site: Arc<Site>) -> anyhow::Result<NodeContext> {
        let Core { identity, control, packets, .. } = core;
        let handles = ProtocolHandles::default();
        handles.register(core.networks.clone());
        handles.register(Arc::clone(&core.policy));
        Ok(NodeContext {
            control: self.runtimes.control().clone(),
            packet: self.runtimes.packet().clone(),
            tasks: self.tasks.clone(),
            accepting: conditions::drain_gate(&core.health),
            gate: identity.certificate.challenges().gate(),
            health: core.health.clone(),
            exporter: core.exporter.clone(),
            ports: self.metrics.clone(),
            published: watch::Sender::new(Published::new()),
            advertise: self.config.advertise.clone(),
            server_key: identity.server_key.clone(),
            certificate: Arc::clone(&identity.certificate),
            tls: identity.tls.clone(),
            site,
            handles,
            admission: Arc::<Policy>::clone(&core.policy.admission),
            networks: Arc::clone(packets.registry.networks()),
            claims: control.owner_log.clone(),
            view: Arc::clone(&control.view),
            protocols: packets.protocols()?,
            tx3_identities: control.tx3_identities.clone(),
            tunnels: control.admin.tunnels(),
            nodes: control.nodes.clone(),
            status: control.status.clone(),
            streams: Arc::clone(&packets.streams),
            clients: Arc::clone(&packets.registry),
            router: Arc::clone(&packets.router),
            accounting: Arc::clone(&packets.pump.accounting),
            spawner: packets.spawner.clone(),
        })
    }

    /// Serves the operator API on its Unix socket, and returns the handler for its TCP port.
    async fn operator_server(&self, parts: OperatorParts, control: &Handles) -> anyhow::Result<OperatorPort> {
        let (runtime, tasks) = (self.runtimes.control(), self.tasks);
        let routes = OperatorService::routes(parts).await?;
        let (server, serve) = OperatorServer::with_hurry(routes, self.metrics.clone(), tasks.cancel.clone(), self.hurry.clone());
        tasks.spawn_on(runtime, serve);
        let (path, cancel) = (self.config.operator.socket.clone(), tasks.cancel.clone());
        let socket = match OperatorSocket::bind(&path) {
            Err(error @ SocketError::Io { .. }) if disk::refuses_writes(&self.config.node.data_dir) => {
                tracing::warn!(%error, "failed to create the operator socket; retrying until the disk accepts writes");
                disk::retry(move || OperatorSocket::bind(&path)).left_future()
            }
            bound => std::future::ready(bound?).right_future(),
        };
        let local = Arc::clone(&server);
        tasks.spawn_on(runtime, async move {
            if let Some(socket) = cancel.run_until_cancelled(socket).await {
                socket.run(local, cancel).await;
            }
        });
        let (tls, status) = (Arc::clone(&control.mesh_tls), control.status.clone());
        Ok(OperatorPort { server, tls, status, runtime: runtime.clone(), tasks: tasks.clone() })
    }

    fn mesh_port(&self, control: &Handles, routes: Routes, protocols: Protocols) -> anyhow::Result<Arc<MeshPort>> {
        let node = &self.config.node;
        Ok(MeshPort::with_hurry(
            MeshPortParts {
                tls: Arc::clone(&control.mesh_tls),
                enrolment: EnrolmentResponder::new(&node.name, incarnation(&node.data_dir), control.mesh_keys.clone())?,
                routes,
                protocols,
                control: self.runtimes.control().clone(),
                packet: self.runtimes.packet().clone(),
                tasks: self.tasks.clone(),
                metrics: self.metrics.clone(),
            },
            self.hurry.clone(),
        )?)
    }

    fn closed_mesh_port(&self, control: &Handles, port: &Arc<MeshPort>) -> ClosedMeshPort {
        ClosedMeshPort {
            listen: self.file.mesh.listen.clone(),
            advertise: self.config.advertise.clone(),
            key_file: mesh_key_file(&self.config.node.data_dir),
            keys: control.mesh_keys.clone(),
            admin: control.admin.clone(),
            port: Arc::clone(port),
            runtime: self.runtimes.control().clone(),
            tasks: self.tasks.clone(),
            metrics: self.metrics.clone(),
        }
    }

    /// Watches and renews the certificate. The listeners must be open, because an ACME server validates through them.
    fn maintain_certificate(&self, core: &Core) {
        let (runtime, tasks) = (self.runtimes.control(), self.tasks);
        let certificate = Arc::clone(&core.identity.certificate);
        if let Some(pin) = &core.identity.pin {
            if let Some(published) = pin.published() {
                reach::tell_map_entry(&published, &core.control.nodes.borrow());
            }
            let maintain = pin.clone().maintain(core.control.admin.clone(), core.control.nodes.clone());
            tasks.spawn_on(runtime, tasks.cancel.clone().run_until_cancelled_owned(maintain).map(drop));
        }
        tasks.spawn_on(runtime, certificate.keep(tasks.clone(), self.metrics.clone(), wall_clock));
    }
}

/// Removes the group access that Kubernetes adds to every file of a volume when it mounts it.
fn restrict_files(data_dir: &Path) {
    let entries = walkdir::WalkDir::new(data_dir).same_file_system(true).into_iter().flatten();
    entries.for_each(|entry| causeway_secret_file::restrict(entry.path()));
}

fn health(control: &Handles, certificate: &Arc<ServerCertificate>, reach: Reach, policy: &Arc<Enforcer>) -> Health {
    let (health, own) = (Health::default(), control.identity.node_id);
    let status = control.status.clone();
    health.add(Cause::Fleet, move || status.not_ready_because());
    conditions::add_mesh_key(&health, &control.status);
    let status = control.status.clone();
    health.set_quorum_check(move || {
        let (fleet, findings) = status.cluster_with_findings();
        fleet.quorum && !findings.iter().any(|finding| finding.code == Code::RaftFault && finding.node == Some(own))
    });
    conditions::add_certificate(&health, certificate);
    health.add_job(&EXPORTING_TRACES);
    health.add_check(Code::ListenerMismatch, move || reach.warnings.clone());
    let policy = Arc::clone(policy);
    health.add_findings(move || policy.findings());
    health
}

/// The gRPC services for other nodes.
fn mesh_routes(core: &Core, operator: &OperatorParts, monitor: MonitorService, backup: BackupService) -> Routes {
    let Core { control, packets, .. } = core;
    let routes = control
        .routes
        .clone()
        .add_service(RoutingService::new(Arc::clone(&packets.router), control.peers.clone()).live_server())
        .add_service(ConfigurationService::new(operator.reload.clone(), control.status.clone()).service())
        .add_service(MaintenanceService::new(operator.drain.clone(), control.status.clone()).server())
        .add_service(core.networks.mesh_server())
        .add_service(PolicySyncService(Arc::clone(&core.policy)).server())
        .add_service(backup.server(Arc::new(operator.clone()), true))
        .add_service(TunnelsService(Arc::new(operator.clone())).mesh_server())
        .add_service(Tx3Service::new(operator.handles.clone(), control.status.clone()).server());
    monitor.serve_peers(TraceLayer::CONTINUES.on(routes))
}

fn metrics_registry(
    ingress: &IngressMetrics,
    control: &Handles,
    packets: &PacketPath,
    admission: &Policy,
    config: &ConfigMetrics,
) -> MetricsRegistry {
    let mut registry = registry();
    config.register(&mut registry);
    admission.metrics().register(&mut registry);
    ingress.register(&mut registry);
    control.metrics.register(&mut registry);
    packets.register(&mut registry);
    registry
}

/// Where the node listens, by the names that operators and programs find in every listing. What is
/// off has none.
fn addresses(config: &Config, listeners: &Listeners) -> BTreeMap<String, String> {
    let as_shown = |(name, address): (&&str, &SocketAddr)| match *name {
        METRICS => (METRICS.to_owned(), format!("http://{address}/metrics")),
        name => (name.to_owned(), address.to_string()),
    };
    let socket = ("operator_socket".to_owned(), config.operator.socket.display().to_string());
    listeners.bound.all.iter().map(as_shown).chain([socket]).collect()
}

fn ready(config: &Config, control: &Handles, listeners: v1::Listeners, derp_public_key: &NodePublic) -> Ready {
    Ready {
        version: ready_file::VERSION,
        name: config.node.name.clone(),
        node_id: control.identity.node_id.to_string(),
        pid: std::process::id(),
        epoch: control.epoch.0,
        listeners,
        derp_public_key: derp_public_key.to_untyped_hex(),
    }
}
