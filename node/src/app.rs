//! The one wiring file: what a node is made of, in the order in which it starts.

mod aside;
pub mod cli;
pub mod config;
mod doors;
mod drain;
mod enrol;
pub(crate) mod host;
mod limits;
mod listeners;
mod packets;
pub mod preflight;
mod reach;
pub(crate) mod record;
pub(crate) mod reload;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use causeway_control::{ControlPlane, Handles, Published, incarnation};
use causeway_proto::key::NodePublic;
use causeway_rpc::v1;
use prometheus_client::registry::Registry as MetricsRegistry;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

use crate::admission::{self, Policy};
use crate::certificates::{Expected, ServerCertificate};
use crate::clients::Registry;
use crate::debug::{DebugPages, DebugParts};
use crate::http::bootstrap_dns::SystemResolver;
use crate::http::metrics_port::{METRICS, MetricsPort};
use crate::http::{BootstrapDns, DebugEndpoint, DerpMapDocument, Site};
use crate::ingress::derp::server_key::server_key;
use crate::ingress::enrolment::responder::EnrolmentResponder;
use crate::lifecycle::clock::wall_clock;
use crate::lifecycle::health::{Cause, Health};
use crate::lifecycle::ready_file::{self, Ready};
use crate::lifecycle::runtimes::Runtimes;
use crate::lifecycle::shutdown::{SHUTDOWN_DEADLINE, Wanted};
use crate::lifecycle::tasks::Tasks;
use crate::listener::addresses::Listing;
use crate::listener::gate::Gate;
use crate::listener::metrics::IngressMetrics;
use crate::mesh_port::{MeshPort, MeshPortParts};
use crate::operator::server::{OperatorPort, OperatorServer, OperatorSocket};
use crate::operator::{ConfigurationService, MaintenanceService, OperatorParts, OperatorService, ReloadHandle, Tx3Service};
use crate::protocol::context::NodeContext;
use crate::router::explain::RoutingService;
use crate::telemetry::exporter::{Exporter, registry};
use crate::telemetry::grpc::TraceLayer;
use crate::telemetry::logs::{self, LogFilter};
use crate::telemetry::process;
use crate::telemetry::traces::Traces;
use aside::StepAside;
use config::{Config, Source};
use doors::OpenDoors;
use drain::Drainer;
use host::{Host, Process, Serving};
use listeners::{Listeners, Takers};
use packets::PacketPath;
use reach::Reach;
use reload::Reloader;
use reload::metrics::ConfigMetrics;

/// What the command line adds to the configuration.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// `--ready-file`.
    pub ready_file: Option<PathBuf>,
    /// `--leash`.
    pub leash: Option<PathBuf>,
    /// The effective configuration as text, for the log.
    pub effective: String,
}

/// Runs a node until it is told to end.
///
/// # Errors
/// It cannot start, or must stop; nothing is left half started.
pub fn run(config: Config, source: Source, options: &Options) -> anyhow::Result<()> {
    let runtimes =
        Runtimes::start(config.runtime.control, config.runtime.packet).context("cannot start the runtimes' threads")?;
    let ended = runtimes.block_on(supervise(config, source, options, &runtimes));
    runtimes.stop();
    ended
}

/// Telemetry around the node's life.
async fn supervise(config: Config, source: Source, options: &Options, runtimes: &Runtimes) -> anyhow::Result<()> {
    let traces = config.otlp.as_ref().map(|otlp| Traces::start(otlp, &config.node.name, &config.region.code)).transpose()?;
    let log_filter = logs::init(&config.log.filter, config.log.format, traces.as_ref())?;
    process::count_panics();
    tracing::info!(version = crate::VERSION, node = %config.node.name, config = %options.effective, "starting");

    let ended = run_in(Process::new(options)?, config, (source, Some(log_filter)), runtimes).await;
    if let Some(Err(error)) = traces.map(|traces| traces.flush()) {
        tracing::warn!(%error, "the last traces were not exported");
    }
    ended
}

/// Runs a node until `host` stops it, and joins its tasks.
pub(crate) async fn run_in(
    host: impl Host,
    config: Config,
    reloadable: (Source, Option<LogFilter>),
    runtimes: &Runtimes,
) -> anyhow::Result<()> {
    crate::pump::distance::announce();
    let tasks = Tasks::default();
    let ended = live(host, config, reloadable, runtimes, &tasks).await;
    if let Err(left) = tasks.end(SHUTDOWN_DEADLINE).await {
        tracing::warn!(%left, "shutdown was cut short");
    }
    ended
}

/// From the first listener to the signal that ends it all.
async fn live<H: Host>(
    mut host: H,
    config: Config,
    (source, log_filter): (Source, Option<LogFilter>),
    runtimes: &Runtimes,
    tasks: &Tasks,
) -> anyhow::Result<()> {
    let metrics = IngressMetrics::default();
    let (config, mesh_port) = tokio::select! {
        biased;
        completed = enrol::with_mesh_key(config, &source, &metrics, runtimes, tasks, H::awaiting_enrolment) => completed?,
        signal = host.stop_requested() => {
            tracing::info!(signal, "ending without a mesh key");
            return Ok(());
        }
    };
    let listeners = Listeners::bind(&config, mesh_port)?;
    let (reload, mut reloads) = ReloadHandle::new();
    let mut node = start(&config, listeners, metrics, reload, runtimes, tasks).await?;
    host.serving(&node.serving)?;
    tracing::info!(ready = ?node.serving.ready, "serving");
    let mut reloader = Reloader {
        source,
        doors: Arc::clone(&node.doors),
        admission: Arc::clone(&node.admission),
        log_filter,
        admin: node.control.admin.clone(),
        mesh_keys: node.control.mesh_keys.clone(),
        metrics: node.config_metrics.clone(),
    };

    let mut drainer = std::pin::pin!(node.drainer.run());
    loop {
        tokio::select! {
            wanted = host.next_request() => match wanted {
                Wanted::Reload => drop(reloader.reload()),
                Wanted::End(signal) => {
                    tracing::info!(signal, "shutting down");
                    break;
                }
            },
            // An operator who does not wait for the answer finds it in the log.
            Some(asked) = reloads.recv() => drop(asked.send(reloader.reload())),
            () = node.listing.changed() => {
                node.serving.ready.listeners = node.listing.now();
                host.listeners_changed(&node.serving.ready)?;
            }
            () = &mut drainer => {}
            fatal = fatal(&mut node.control) => return Err(fatal.into()),
        }
    }
    host.stopping();
    // Nobody shall wait for a leader while clients find their way.
    tokio::join!(node.control.admin.hand_over_leadership(), node.doors.drain(Duration::ZERO));
    Ok(())
}

/// Waits until the control plane says that the process must stop.
async fn fatal(control: &mut Handles) -> causeway_control::Fatal {
    loop {
        if let Some(fatal) = control.fatal.borrow_and_update().clone() {
            return fatal;
        }
        if control.fatal.changed().await.is_err() {
            // The control plane is being shut down.
            std::future::pending::<()>().await;
        }
    }
}

/// What must be kept while the node runs.
struct Node {
    control: Handles,
    admission: Arc<Policy>,
    doors: Arc<OpenDoors>,
    drainer: Drainer,
    config_metrics: ConfigMetrics,
    listing: Listing,
    serving: Serving,
}

async fn start(
    config: &Config,
    listeners: Listeners,
    metrics: IngressMetrics,
    reload: ReloadHandle,
    runtimes: &Runtimes,
    tasks: &Tasks,
) -> anyhow::Result<Node> {
    // Identity towards clients.
    let server_key = server_key(&config.derp)?;
    let derp_public_key = server_key.public();
    let names = record::certificate_names(&config.advertise);
    let certificate = ServerCertificate::load(&config.tls, &names, &derp_public_key, wall_clock())?;
    let tls = TlsAcceptor::from(certificate.server_config()?);

    // Control plane.
    let reach = Reach::new(config, &listeners.bound);
    let record = record::node_record(config, &listeners.bound, &reach, &derp_public_key, certificate.pin());
    let control = ControlPlane::start(record::control_config(config, record), record::control_deps(tasks)).await?;
    let (port, proxied) = (listeners.bound.derp.port(), reach::ends_tls_elsewhere(config));
    let expected = Expected::new(config.region.id, &config.advertise, port, proxied, control.derp_map.clone());
    certificate.expect(expected, wall_clock());

    // Packet path.
    let packets = PacketPath::start(config, &control, runtimes, tasks);
    packets.dial_derpers(config, &server_key, &control, tasks);
    let admission = start_admission(config, &packets.registry, runtimes, tasks);

    // What operators and probes see.
    let config_metrics = ConfigMetrics::default();
    let health = Health::default();
    let status = control.status.clone();
    health.add(Cause::Fleet, move || status.not_ready_because());
    aside::add_certificate(&health, &certificate);
    health.add_warning(move || reach.warnings.clone());
    let lists = Arc::clone(&admission);
    health.add_warning(move || lists.warnings());
    let exporter = Exporter::new(metrics_registry(&metrics, &control, &packets, &admission, &config_metrics));
    let pages = DebugPages::new(DebugParts {
        exporter: exporter.clone(),
        registry: Arc::clone(&packets.registry),
        view: Arc::clone(&control.view),
        admission: Arc::<Policy>::clone(&admission),
        server_key: derp_public_key,
        started: wall_clock(),
        clock: wall_clock,
    });
    let status = control.status.clone();
    let doors = move || status.doors();
    let site = Arc::new(Site {
        node_name: config.node.name.clone(),
        host_name: config.advertise.host_name.clone(),
        https_port: config.advertise.derp_port.unwrap_or(listeners.bound.derp.port()),
        home: config.http.home.clone(),
        plain_serves_derp: config.derp.plain_http_serves_derp,
        trusted_proxies: config.http.trusted_proxies.clone(),
        debug: DebugEndpoint {
            networks: config.http.debug_networks.clone(),
            key: config.http.debug_key.clone(),
            has_mesh_key: config.derp_mesh.is_some(),
            started: tokio::time::Instant::now(),
            pages,
        },
        bootstrap_dns: bootstrap_dns(config, &metrics, runtimes, tasks),
        derp_map: DerpMapDocument::new(control.derp_map.clone(), doors),
        challenges: certificate.challenges(),
        clock: wall_clock,
        health: health.clone(),
        exporter: exporter.clone(),
        metrics: metrics.clone(),
    });

    // What other nodes and operators come in by, and doors.
    let runtime = runtimes.control();
    let gate = certificate.challenges().gate();
    let accepting = Arc::<Gate>::default();
    let takes_clients = Arc::clone(&accepting);
    health.add(Cause::Drained, move || {
        if takes_clients.is_for_clients() {
            Vec::new()
        } else {
            vec!["it is drained (`causeway node undrain` ends that)".to_owned()]
        }
    });
    let published = watch::Sender::new(Published::new());
    let step_aside = StepAside::new(health.clone(), Arc::clone(&control.usability), Arc::clone(&gate), published.subscribe());
    let listing = Listing::new(addresses(config, &listeners), published.subscribe());
    let for_operators = OperatorParts::new(
        &control,
        packets.for_operators(),
        Arc::clone(&site),
        listing.clone(),
        reload.clone(),
        tasks,
        config.node.standalone,
    );
    let routes = TraceLayer::CONTINUES.on(control
        .routes
        .clone()
        .add_service(RoutingService::new(Arc::clone(&packets.router), control.peers.clone()).server())
        .add_service(ConfigurationService::new(reload, control.status.clone()).server())
        .add_service(MaintenanceService::new(for_operators.drain.clone(), control.status.clone()).server())
        .add_service(Tx3Service::new(for_operators.handles.clone(), control.status.clone()).server()));
    let mut surroundings = NodeContext {
        control: runtime.clone(),
        packet: runtimes.packet().clone(),
        tasks: tasks.clone(),
        accepting,
        gate,
        health,
        exporter,
        ports: metrics.clone(),
        published,
        advertise: config.advertise.clone(),
        server_key,
        certificate: Arc::clone(&certificate),
        tls,
        site,
        handles: for_operators.handles.clone(),
        admission: Arc::<Policy>::clone(&admission),
        claims: control.owner_log.clone(),
        view: Arc::clone(&control.view),
        protocols: packets.protocols()?,
        tx3_identities: control.tx3_identities.clone(),
        streams: packets.streams,
        clients: packets.registry,
        router: packets.router,
        accounting: packets.pump.accounting,
        spawner: packets.spawner,
    };
    // Whatever can still end the start comes before the first client.
    let drain_desk = for_operators.drain.clone();
    let operator = operators(config, for_operators, &control, &metrics, runtime, tasks).await?;
    let doors = Arc::new(listeners.doors.open(&mut surroundings)?);
    let drainer = Drainer {
        doors: Arc::clone(&doors),
        admin: control.admin.clone(),
        clients: Arc::clone(&surroundings.clients),
        fleet: surroundings.fleet(),
        peers: control.peers.clone(),
        orders: drain_desk.open(surroundings.handles.get(), Arc::clone(&surroundings.clients)),
    };
    let takers = Takers {
        metrics: MetricsPort::new(surroundings.site, runtime.clone(), tasks.clone()),
        mesh: MeshPort::open(MeshPortParts {
            tls: Arc::clone(&control.mesh_tls),
            enrolment: EnrolmentResponder::new(&config.node.name, incarnation(&config.node.data_dir), control.mesh_keys.clone())?,
            routes,
            protocols: surroundings.protocols,
            control: runtime.clone(),
            packet: runtimes.packet().clone(),
            tasks: tasks.clone(),
            metrics: metrics.clone(),
        })?,
        operator,
    };
    listeners.own.serve(tasks, runtime, &metrics, takers);
    tasks.spawn_on(runtime, step_aside.keep_looking(certificate.standing(), tasks.cancel.clone()));
    if let Some(pin) = certificate.pin() {
        record::tell_map_entry(&pin, &control.nodes.borrow());
    }
    // An ACME directory asks at the doors: they must be open.
    tasks.spawn_on(runtime, certificate.keep(tasks.clone(), metrics, wall_clock));
    let ready = ready(config, &control, listing.now(), &derp_public_key);
    let NodeContext { view, router, accounting, .. } = surroundings;
    let serving = Serving { ready, view, router, derpers: packets.derpers, accounting };
    Ok(Node { control, admission, doors, drainer, config_metrics, listing, serving })
}

/// Serves operators on their socket, and returns what serves them on their port.
async fn operators(
    config: &Config,
    parts: OperatorParts,
    control: &Handles,
    metrics: &IngressMetrics,
    runtime: &Handle,
    tasks: &Tasks,
) -> anyhow::Result<OperatorPort> {
    let (server, serve) = OperatorServer::new(OperatorService::routes(parts).await?, metrics.clone(), tasks.cancel.clone());
    tasks.spawn_on(runtime, serve);
    let socket = OperatorSocket::bind(&config.operator.socket)?;
    tasks.spawn_on(runtime, socket.run(Arc::clone(&server), tasks.cancel.clone()));
    let (tls, status) = (Arc::clone(&control.mesh_tls), control.status.clone());
    Ok(OperatorPort { server, tls, status, runtime: runtime.clone(), tasks: tasks.clone() })
}

/// Who may log in, and the tasks that keep it true.
fn start_admission(config: &Config, clients: &Arc<Registry>, runtimes: &Runtimes, tasks: &Tasks) -> Arc<Policy> {
    let runtime = runtimes.control();
    let policy = Policy::new(&config.admission, runtime.clone(), tasks.clone());
    reload::warn_if_open(&policy);
    tasks.spawn_on(runtime, admission::watch::lists(Arc::clone(&policy), tasks.cancel.clone()));
    let recheck = admission::watch::clients(Arc::clone(&policy), Arc::clone(clients), tasks.cancel.clone());
    tasks.spawn_on(runtime, recheck);
    policy
}

/// Resolves the names for clients without DNS, if there are any.
fn bootstrap_dns(config: &Config, metrics: &IngressMetrics, runtimes: &Runtimes, tasks: &Tasks) -> Arc<BootstrapDns> {
    let dns = BootstrapDns::new(metrics.bootstrap_dns().clone());
    if let Some(names) = &config.bootstrap_dns {
        let resolver = SystemResolver::new(&names.servers);
        let refresh = Arc::clone(&dns).keep_fresh(names.clone(), resolver, tasks.cancel.clone());
        tasks.spawn_on(runtimes.control(), refresh);
    }
    dns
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
