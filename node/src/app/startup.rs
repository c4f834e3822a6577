//! Builds a node's parts and connects them, in stages.

mod foundation;
mod ports;
mod site;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use causeway_control::{Handles, Published};
use causeway_proto::key::NodePublic;
use causeway_rpc::v1;
use futures::FutureExt;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::foundation::Core;
use self::ports::mesh_routes;
use super::doors::OpenDoors;
use super::host::Serving;
use super::listeners::{Handlers, Listeners};
use super::moves::{self, Stopper, Surveyor};
use super::reach;
use super::reload::metrics::ConfigMetrics;
use super::settings::{Config, FileConfig};
use super::{bootstrap, conditions};
use crate::admin::fanout::OtherNodes;
use crate::admin::invitations::Invitations;
use crate::admin::links::Links;
use crate::admin::monitor::{EventLog, Monitor};
use crate::admin::operator::{BackupService, KeyFiles, NetworksService, OperatorParts, ReadConfig, ReloadHandle, TokenPort};
use crate::admin::policy::Enforcer;
use crate::admin::usage::Handover;
use crate::admin::{prober, sampler};
use crate::base::lifecycle::clock::wall_clock;
use crate::base::lifecycle::ready_file::{self, Ready};
use crate::base::lifecycle::runtimes::Runtimes;
use crate::base::lifecycle::tasks::Tasks;
use crate::ingress::derp::frontend::Frontend;
use crate::server::admission::Policy;
use crate::server::certificates::ServerCertificate;
use crate::server::http::Site;
use crate::server::http::metrics_port::{METRICS, MetricsPort};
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
    /// Cancelled at shutdown if clients are waiting for the next process, so that this one exits without waiting for the network.
    pub(super) hurry: CancellationToken,
    pub(super) metrics: IngressMetrics,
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

        // Binding the operator socket can fail, so do it before the first client is accepted.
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
            view: Arc::clone(&core.control.view),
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
        listeners.own.serve(self.tasks, runtime, &self.metrics, Handlers { metrics, mesh, operator });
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

    /// Starts copying usage to other nodes.
    fn share_usage(&self, core: &Core) -> Handover {
        let handover = Handover::new(Arc::clone(&core.networks.usage), OtherNodes::new(&core.control));
        let copy = handover.clone().run(core.control.status.clone());
        self.tasks.spawn_on(self.runtimes.control(), self.tasks.cancel.clone().run_until_cancelled_owned(copy).map(drop));
        handover
    }

    /// What the protocols receive when they start.
    fn context(&self, core: &Core, site: Arc<Site>) -> anyhow::Result<NodeContext> {
        let Core { identity, control, packets, .. } = core;
        let handles = ProtocolHandles::default();
        handles.register(core.networks.clone());
        handles.register(Arc::clone(&core.networks.usage));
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

    /// Watches and renews the certificate. The listeners must be open, because an ACME server validates through them.
    fn maintain_certificate(&self, core: &Core) {
        let (runtime, tasks) = (self.runtimes.control(), self.tasks);
        let certificate = Arc::clone(&core.identity.certificate);
        if let Some(pin) = &core.identity.pin {
            if let Some(published) = pin.published() {
                reach::log_map_entry(&published, &core.control.nodes.borrow());
            }
            let maintain = pin.clone().maintain(core.control.admin.clone(), core.control.nodes.clone());
            tasks.spawn_on(runtime, tasks.cancel.clone().run_until_cancelled_owned(maintain).map(drop));
        }
        tasks.spawn_on(runtime, certificate.keep(tasks.clone(), self.metrics.clone(), wall_clock));
    }
}

/// The addresses of the node's listeners, under the names that all listings use. Disabled listeners are omitted.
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
