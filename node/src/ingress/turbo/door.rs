//! The Turbo Tunnel listener: binds the port, starts its tasks, and handles reloads and drains.

use std::net::SocketAddr;
use std::sync::Arc;

use causeway_proto::presence::KeySpace;
use causeway_proto::turbo::dialect::WEBSOCKET_PATH;
use futures::future::BoxFuture;

use super::NAME;
use super::arrival::Arrival;
use super::config::{Dialect, Turbo};
use super::elsewhere::CARRIER;
use super::moving::{SESSION, STREAM};
use super::sessions::{Sessions, SessionsParts};
use crate::dataplane::limits::connections::ConnectionLimits;
use crate::server::listener::addresses::reached_at;
use crate::server::listener::gate::Gate;
use crate::server::listener::tcp::{BindError, Listener};
use crate::server::protocol::context::NodeContext;
use crate::server::protocol::contract::{Door, DrainPlan, OpenDoor};

/// The configuration that the Turbo Tunnel listener needs.
#[derive(Debug)]
pub(crate) struct TurboSettings {
    /// `[turbo]`.
    pub section: Turbo,
    /// Whether `turbo.listen` is set.
    pub has_listener: bool,
    /// `[limits]`, which applies to carrier connections.
    pub connections: ConnectionLimits,
}

/// The Turbo Tunnel listener, bound but not yet serving.
#[derive(Debug)]
pub(crate) struct TurboDoor {
    /// `None` if Turbo Tunnel is served on the DERP port only.
    listener: Option<Listener>,
    settings: TurboSettings,
}

/// The running Turbo Tunnel listener.
pub(crate) struct OpenTurboDoor {
    arrival: Arc<Arrival>,
    /// Whether the listener accepts connections.
    listening: Arc<Gate>,
}

impl Door for TurboDoor {
    type Settings = TurboSettings;
    type Open = OpenTurboDoor;

    fn bind(settings: TurboSettings) -> Result<Self, BindError> {
        let listener = settings.has_listener.then(|| Listener::bind("turbo.listen", settings.section.listen)).transpose()?;
        Ok(Self { listener, settings })
    }

    fn listeners(&self) -> Vec<(&'static str, SocketAddr)> {
        self.listener.iter().map(|listener| (NAME, listener.local_addr())).collect()
    }

    fn open(self, node: &mut NodeContext) -> anyhow::Result<OpenTurboDoor> {
        let Self { listener, settings: TurboSettings { section, connections, .. } } = self;
        let sessions = Sessions::new(SessionsParts {
            dialect: section.dialect,
            live: section.live,
            buffer_bytes_total: section.buffer_bytes_total,
            derp: node.handles.get(),
            accepting: node.accepting.clone(),
            packet: node.packet.clone(),
            tasks: node.tasks.clone(),
            fleet: node.fleet(),
            networks: Arc::clone(&node.networks),
        });
        // Ask the fleet to allow claims on sessions now, so that it has done so before the first session opens.
        if let Err(why) = node.claims.may_claim(KeySpace::Session) {
            tracing::debug!(%why, "cannot claim turbo sessions yet; they are reachable through this node only");
        }
        node.tasks.spawn_on(&node.control, Arc::clone(&sessions).follow());
        let taker = Arc::clone(&sessions);
        node.protocols.add_streams(CARRIER, move |stream, _| taker.take_carrier(stream))?;
        let taker = Arc::clone(&sessions);
        node.protocols.add_streams(SESSION, move |stream, peer| taker.take_sessions(stream, peer.node_id))?;
        let taker = Arc::clone(&sessions);
        node.protocols.add_streams(STREAM, move |stream, _| taker.take_stream(stream))?;
        node.streams.tolerate_pauses(STREAM);
        node.exporter.add(|registry| sessions.metrics().register(registry));
        let tls = (section.dialect == Dialect::Causeway).then(|| node.tls.clone());
        let mut acceptor = node.acceptor(NAME, connections, section.balancers);
        if tls.is_some() {
            acceptor.has_certificate = node.certificate_check();
        }
        let arrival = Arc::new(Arrival { tls, site: Arc::clone(&node.site), acceptor: Arc::new(acceptor), sessions });
        if let Some(derp) = &arrival.sessions.derp {
            derp.mount(WEBSOCKET_PATH, Arc::<Arrival>::downgrade(&arrival));
        }
        // The listener has its own gate, because existing sessions still need carriers while the
        // node refuses new sessions.
        let listening = Arc::<Gate>::default();
        if let Some(listener) = listener {
            let address = reached_at(listener.local_addr(), &node.advertise.host_name);
            node.published.send_modify(|doors| drop(doors.insert(NAME.to_owned(), address)));
            let taker = Arc::clone(&arrival);
            let take = move |socket, remote| taker.take(socket, remote);
            let (behind, cancel, accepts) = (Arc::clone(&listening), node.tasks.cancel.clone(), node.ports.accept(NAME));
            node.tasks.spawn_on(&node.control, async move { listener.run_behind(&behind, cancel, accepts, take).await });
        }
        Ok(OpenTurboDoor { arrival, listening })
    }
}

impl OpenDoor<TurboSettings> for OpenTurboDoor {
    fn reload(&self, settings: TurboSettings) {
        self.arrival.acceptor.gate.set_limits(settings.connections);
        self.arrival.sessions.reload(settings.section.live);
    }

    fn let_go(&self, plan: DrainPlan) -> BoxFuture<'_, usize> {
        Box::pin(async move {
            let cut = self.arrival.sessions.let_go(plan).await;
            self.listening.set_for_clients(false);
            cut
        })
    }

    fn take_again(&self) {
        self.arrival.sessions.take_again();
        self.listening.set_for_clients(true);
    }
}
