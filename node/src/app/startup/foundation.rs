//! Starts the parts that run before any listener is served.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use causeway_control::{ControlPlane, Handles, standalone_key, standalone_key_file};
use causeway_proto::checks::Code;
use causeway_proto::key::NodePrivate;
use causeway_rpc::v1;
use prometheus_client::registry::Registry as MetricsRegistry;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use super::Startup;
use crate::admin::fanout::OtherNodes;
use crate::admin::operator::{KeyFiles, NetworksService};
use crate::admin::policy::Enforcer;
use crate::admin::usage::{Owner, Usage, Wire};
use crate::app::conditions;
use crate::app::entries::Entries;
use crate::app::host::DerpListener;
use crate::app::listeners::Bound;
use crate::app::packets::PacketPath;
use crate::app::reach::{self, MapPin, Reach};
use crate::app::record;
use crate::app::reload::metrics::ConfigMetrics;
use crate::app::settings::Config;
use crate::base::config::Files;
use crate::base::lifecycle::clock::wall_clock;
use crate::base::lifecycle::health::{Cause, Health};
use crate::base::telemetry::export::EXPORTING_TRACES;
use crate::base::telemetry::exporter::{Exporter, registry};
use crate::dataplane::clients::Registry;
use crate::dataplane::networks::pushed::PushedNames;
use crate::ingress::derp::server_key::server_key;
use crate::server::admission::{self, Policy};
use crate::server::certificates::config::Tls;
use crate::server::certificates::{Expected, ServerCertificate};
use crate::server::http::metrics_port::METRICS;
use crate::server::listener::metrics::IngressMetrics;

/// How the node authenticates itself to clients.
pub(super) struct Identity {
    pub(super) server_key: NodePrivate,
    pub(super) certificate: Arc<ServerCertificate>,
    pub(super) pin: Option<MapPin>,
    pub(super) tls: TlsAcceptor,
}

/// The parts that run before any listener is served.
pub(super) struct Core {
    pub(super) identity: Identity,
    pub(super) entries: Option<Entries>,
    pub(super) control: Handles,
    pub(super) packets: PacketPath,
    pub(super) policy: Arc<Enforcer>,
    pub(super) networks: NetworksService,
    pub(super) health: Health,
    pub(super) exporter: Exporter,
    pub(super) config_metrics: ConfigMetrics,
}

impl Startup<'_> {
    pub(super) async fn core(&self, bound: &Bound) -> anyhow::Result<Core> {
        self.config.ran_open.store(&self.config.node.data_dir);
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
        let packets = PacketPath::start(self.config, &control, self.runtimes, self.tasks, self.hurry.clone());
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
            let proxied = reach::has_terminating_proxy(config);
            let expected =
                Expected::new(config.region.id, &config.advertise, bound.derp.port(), proxied, control.derp_map.clone());
            identity.certificate.expect(expected, wall_clock());
        }
        Ok(control)
    }

    /// The file with the key that a standalone node uses in place of a mesh key. `None` if the node has a mesh key.
    fn standalone_key_file(&self) -> Option<PathBuf> {
        self.file.mesh_key_path(Files::Here).is_empty().then(|| standalone_key_file(&self.config.node.data_dir))
    }

    pub(super) fn key_files(&self) -> KeyFiles {
        let Config { node, tls, derp, advertise, .. } = self.config;
        KeyFiles {
            certificate: if let Tls::SelfSigned { file } = tls {
                Some((file.clone(), record::certificate_names(advertise)))
            } else {
                None
            },
            relay_key: self.file.tx3.identity_path(&node.data_dir),
            server_key: derp.server_key_file.clone(),
            server_key_stand_in: crate::ingress::derp::config::stand_in(&node.data_dir, derp.server_key.as_ref()),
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
