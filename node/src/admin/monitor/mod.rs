//! The data behind `causeway ui`, `top`, `events` and `client get`: health, live statistics and the fleet's event log
//! (`docs/operations/monitoring.md`).

mod clients;
mod displaced;
mod events;
mod health;
mod measurement;
mod metrics;
mod missing;
mod nodes;
mod origin;
mod refusals;
mod service;
mod traffic;

use std::sync::Arc;
use std::time::Instant;

use causeway_control::presence::PresenceView;
use causeway_control::{Handles, Status};
use causeway_proto::derpmap::DerpMap;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::admin::fanout::OtherNodes;
use crate::admin::invitations::Invitations;
use crate::admin::links::Links;
use crate::admin::prober::Probes;
use crate::admin::usage::Usage;
use crate::dataplane::clients::Registry;
use crate::dataplane::forward::Accounting;
use crate::dataplane::mesh::Mesh;
use crate::dataplane::router::Router;
use crate::server::admission::Admission;
use crate::server::certificates::ServerCertificate;
use crate::server::listener::addresses::Listing;
use crate::server::protocol::context::NodeContext;
pub(crate) use events::{EventLog, Webhook, WebhookUrl};
pub(crate) use health::cluster_status;
pub(crate) use origin::{Origin, Start};
pub(crate) use service::MonitorService;

/// The monitored parts of this node, and what is recorded about them.
pub(crate) struct Monitor {
    name: String,
    started: Instant,
    status: Status,
    others: OtherNodes,
    view: Arc<PresenceView>,
    derp_map: watch::Receiver<Option<Arc<DerpMap>>>,
    registry: Arc<Registry>,
    admission: Arc<dyn Admission>,
    mesh: Arc<Mesh>,
    router: Arc<Router>,
    accounting: Arc<Accounting>,
    certificate: Arc<ServerCertificate>,
    listeners: Listing,
    probes: Probes,
    links: Links,
    invitations: Option<Invitations>,
    traffic: traffic::History,
    baselines: clients::Baselines,
    missing: missing::Missing,
    events: Arc<EventLog>,
    webhook: Arc<Webhook>,
}

impl std::fmt::Debug for Monitor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Monitor").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Monitor {
    /// Starts recording, and registers the service and its metrics with `node`.
    pub(crate) fn start(
        control: &Handles,
        mesh: Arc<Mesh>,
        node: &NodeContext,
        listeners: Listing,
        probes: Probes,
        events: EventLog,
        links: Links,
    ) -> MonitorService {
        node.health.add_job(&events.saving);
        let events = Arc::new(events);
        let webhook = Webhook::register(control, Arc::clone(&events), node);
        let monitor = Arc::new(Self {
            name: node.site.node_name.clone(),
            started: Instant::now(),
            status: control.status.clone(),
            others: OtherNodes::new(control),
            view: Arc::clone(&control.view),
            derp_map: control.derp_map.clone(),
            registry: Arc::clone(&node.clients),
            admission: Arc::clone(&node.admission),
            mesh,
            router: Arc::clone(&node.router),
            accounting: Arc::clone(&node.accounting),
            certificate: Arc::clone(&node.certificate),
            listeners,
            probes,
            links: links.clone(),
            invitations: node.handles.get(),
            traffic: traffic::History::new(control.status.own()),
            baselines: clients::Baselines::default(),
            missing: missing::Missing::default(),
            events,
            webhook,
        });
        let metrics = metrics::HealthMetrics { status: control.status.clone(), links, invitations: node.handles.get() };
        node.exporter.add(|registry| registry.register_collector(Box::new(metrics)));
        node.tasks.spawn_on(&node.control, Arc::clone(&monitor).run(node.handles.get(), node.tasks.cancel.clone()));
        let service = MonitorService::new(monitor, node.tasks.cancel.clone());
        node.handles.register(service.clone());
        service
    }

    async fn run(self: Arc<Self>, usage: Option<Arc<Usage>>, cancel: CancellationToken) {
        let work = async {
            tokio::join!(
                self.sample_traffic(),
                self.share_traffic(),
                events::observe(&self),
                events::replicate(&self.others, &self.events),
                self.missing.follow(&self.view, usage),
                self.webhook.report_failures(&self),
            )
        };
        tokio::join!(cancel.run_until_cancelled(work), self.events.keep_saved(&cancel));
    }

    /// The fleet's DERP map, or an empty one until it exists.
    fn fleet_map(&self) -> Arc<DerpMap> {
        self.derp_map.borrow().clone().unwrap_or_default()
    }
}

/// Converts `time` to whole microseconds, saturating at `u32::MAX`.
fn micros(time: std::time::Duration) -> u32 {
    u32::try_from(time.as_micros()).unwrap_or(u32::MAX)
}
