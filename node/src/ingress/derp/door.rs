//! The DERP listeners, for TLS and plain HTTP: binds the ports, starts their tasks, and handles reloads and drains.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use causeway_proto::derp::handshake::server::{MeshKeys, ServerIdentity};
use futures::future::BoxFuture;

use super::balancers::Balancers;
use super::frontend::{Frontend, FrontendParts};
use super::outside_logins::OutsideLogins;
use super::{DerpParts, DerpServer, KEEP_ALIVE, KEEP_ALIVE_PROXIED};
use crate::base::config::Cidr;
use crate::base::lifecycle::descriptors::Descriptor;
use crate::base::lifecycle::health::{Cause, SharedStance, Stance};
use crate::dataplane::clients::{ClientLimits, Registry};
use crate::dataplane::limits::connections::{ConnectionGate, ConnectionLimits};
use crate::server::http;
use crate::server::listener::round_trips;
use crate::server::listener::tcp::{BindError, Listener};
use crate::server::protocol::context::NodeContext;
use crate::server::protocol::contract::{Door, DrainPlan, OpenDoor};

/// How long a node that is shutting down keeps packets for clients that have not yet reconnected elsewhere.
const LATE_AT_THE_END: Duration = Duration::from_secs(1);

/// The configuration that the DERP listeners need.
#[derive(Debug)]
pub(crate) struct DerpSettings {
    /// `derp.listen`.
    pub listen: SocketAddr,
    /// `derp.plain_http_listen`.
    pub plain_http_listen: Option<SocketAddr>,
    /// The load balancers whose PROXY headers are trusted.
    pub balancers: Balancers,
    /// The mesh keys that authenticate upstream derpers.
    pub mesh_keys: MeshKeys,
    /// The networks from which upstream derpers may mesh. Empty allows none.
    pub mesh_sources: Vec<Cidr>,
    /// Limits on connections.
    pub connections: ConnectionLimits,
    /// Maximum concurrent TLS handshakes.
    pub handshakes: usize,
    /// Maximum concurrent proxy connections whose client is not known yet.
    pub proxied: usize,
    /// Limits for each client.
    pub clients: ClientLimits,
}

/// The DERP listeners, bound but not yet serving.
#[derive(Debug)]
pub(crate) struct DerpDoor {
    /// `None` if the embedding program owns the listener.
    tls: Option<Listener>,
    plain_http: Option<Listener>,
    settings: DerpSettings,
}

/// The running DERP listeners.
#[derive(Debug)]
pub(crate) struct OpenDerpDoor {
    front: Arc<Frontend>,
    clients: Arc<Registry>,
}

impl DerpDoor {
    /// As [`Door::bind`], but leaves `derp.listen` to the embedding program.
    pub(crate) fn bind_external(settings: DerpSettings) -> Result<Self, BindError> {
        Self::with_listener(None, settings)
    }

    fn with_listener(tls: Option<Listener>, settings: DerpSettings) -> Result<Self, BindError> {
        let plain_http = settings.plain_http_listen.map(|address| Listener::bind("derp.plain_http_listen", address));
        Ok(Self { tls, plain_http: plain_http.transpose()?, settings })
    }
}

impl Door for DerpDoor {
    type Settings = DerpSettings;
    type Open = OpenDerpDoor;

    fn bind(settings: DerpSettings) -> Result<Self, BindError> {
        Self::with_listener(Some(Listener::bind("derp.listen", settings.listen)?), settings)
    }

    fn listeners(&self) -> Vec<(&'static str, SocketAddr)> {
        let plain_http = self.plain_http.as_ref().map(|listener| (http::Port::Plain.label(), listener.local_addr()));
        let tls = self.tls.as_ref().map_or(self.settings.listen, Listener::local_addr);
        std::iter::once((http::Port::Derp.label(), tls)).chain(plain_http).collect()
    }

    fn open(self, node: &mut NodeContext) -> anyhow::Result<OpenDerpDoor> {
        let listeners: Vec<SocketAddr> = self.listeners().into_iter().map(|(_, address)| address).collect();
        let Self { tls, plain_http, settings } = self;
        node.clients.set_limits(settings.clients);
        let is_proxied = node.site.plain_serves_derp
            || !node.site.trusted_proxies.is_empty()
            || !settings.balancers.of(http::Port::Derp).is_empty()
            || listeners.iter().all(|listener| listener.port() != node.site.https_port);
        let parts = DerpParts {
            identity: Arc::new(ServerIdentity::new(node.server_key.clone(), settings.mesh_keys)),
            mesh_sources: settings.mesh_sources,
            admission: Arc::clone(&node.admission),
            registry: Arc::clone(&node.clients),
            router: Arc::clone(&node.router),
            accounting: Arc::clone(&node.accounting),
            spawner: node.spawner.clone(),
            cancel: node.tasks.cancel.clone(),
            keep_alive: if is_proxied { KEEP_ALIVE_PROXIED } else { KEEP_ALIVE },
        };
        let outside_logins = OutsideLogins::new(node.status.clone(), &node.advertise);
        let server = DerpServer::new(parts, node.handles.get(), Some(outside_logins), is_proxied);
        node.handles.register(server.probed_ports.clone());
        node.exporter.add(|registry| server.metrics().register(registry));
        let gate = ConnectionGate::new(settings.connections);
        node.health.add(Cause::Full, full(Arc::clone(&gate), node.health.stance()));
        let front = Frontend::new(FrontendParts {
            tls: node.tls.clone(),
            certificate: Arc::clone(&node.certificate),
            site: Arc::clone(&node.site),
            derp: server,
            gate,
            accepting: Arc::clone(&node.accepting),
            balancers: settings.balancers,
            proxied: settings.proxied,
            handshakes: settings.handshakes,
            control: node.control.clone(),
            packet: node.packet.clone(),
            tasks: node.tasks.clone(),
            metrics: node.ports.clone(),
        });
        node.handles.register(Arc::clone(&front));
        // An unusable certificate closes only the TLS port. The plain port does not need it, and also answers ACME
        // challenges.
        let ports =
            [(http::Port::Derp, tls, Arc::clone(&node.gate)), (http::Port::Plain, plain_http, Arc::clone(&node.accepting))];
        for (port, listener, gate) in ports {
            let Some(listener) = listener else { continue };
            let front = Arc::clone(&front);
            let take = move |socket, remote| front.take(port, socket, remote);
            let (cancel, accepts) = (node.tasks.cancel.clone(), node.ports.accept(port.label()));
            node.tasks.spawn_on(&node.control, async move { listener.run_behind(&gate, cancel, accepts, take).await });
        }
        let round_trips = node.ports.round_trips().clone();
        let read = round_trips::keep_reading(Arc::clone(&node.clients), listeners, round_trips, node.tasks.cancel.clone());
        node.tasks.spawn_on(&node.control, read);
        Ok(OpenDerpDoor { front, clients: Arc::clone(&node.clients) })
    }
}

impl OpenDoor<DerpSettings> for OpenDerpDoor {
    fn reload(&self, settings: DerpSettings) {
        self.front.set_limits(settings.connections, settings.handshakes);
        self.clients.set_limits(settings.clients);
    }

    fn let_go(&self, DrainPlan { over, .. }: DrainPlan) -> BoxFuture<'_, usize> {
        Box::pin(async move {
            self.clients.let_go(over).await;
            // A shutdown (`over` is zero) waits only briefly for clients to reconnect elsewhere. A drain waits until every node
            // knows where they are.
            if over.is_zero() {
                self.clients.all_arrived(LATE_AT_THE_END).await;
            } else {
                self.clients.all_known_elsewhere().await;
            }
            0
        })
    }
}

/// Returns the health check that reports a full node. It keeps reporting until 5 % of the limit is free again, so that
/// the listener does not reopen for each client that leaves. A node that serves as a last resort uses every free slot.
fn full(connections: Arc<ConnectionGate>, stance: SharedStance) -> impl Fn() -> Vec<String> + Send + Sync {
    let was_full = AtomicBool::new(false);
    move || {
        let keeps_margin = was_full.load(Ordering::Relaxed) && stance.get() != Stance::LastResort;
        let margin = |limit: usize| if keeps_margin { (limit / 20).clamp(1, limit) } else { 1 };
        let reached = |(used, limit): (usize, usize)| (used > limit - margin(limit)).then_some(limit);
        // The limit on connections is lowered to fit the one on open files, and raising it would then not help.
        let files = Descriptor::occupancy();
        let cause = reached(connections.occupancy()).or_else(|| reached(files)).map(|limit| {
            if limit == files.1 {
                format!("clients may use {limit} open files (ulimit -n)")
            } else {
                format!("limits.connections is {limit}")
            }
        });
        was_full.store(cause.is_some(), Ordering::Relaxed);
        cause.into_iter().map(|cause| format!("the node is full: {cause}")).collect()
    }
}
