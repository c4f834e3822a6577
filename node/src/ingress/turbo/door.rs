//! The door of Turbo Tunnel: its listener, and what it is told by the node.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use causeway_proto::presence::KeySpace;
use futures::future::BoxFuture;

use super::NAME;
use super::arrival::{Arrival, ArrivalParts};
use super::config::{Dialect, Turbo};
use super::elsewhere::CARRIER;
use super::moving::{SESSION, STREAM};
use super::sessions::{Sessions, SessionsParts};
use crate::limits::connections::{ConnectionGate, ConnectionLimits};
use crate::listener::addresses::reached_at;
use crate::listener::gate::Gate;
use crate::listener::tcp::{BindError, Listener};
use crate::protocol::context::NodeContext;
use crate::protocol::contract::{Door, OpenDoor};

/// What the door needs of the configuration.
#[derive(Debug)]
pub struct TurboSettings {
    /// `[turbo]`.
    pub section: Turbo,
    /// `[limits]`, for the connections of this door.
    pub connections: ConnectionLimits,
}

/// The door, bound.
#[derive(Debug)]
pub struct TurboDoor {
    listener: Listener,
    settings: TurboSettings,
}

/// The door, open.
#[derive(Debug)]
pub struct OpenTurboDoor {
    gate: Arc<ConnectionGate>,
    sessions: Arc<Sessions>,
    /// Whether the listener takes connections.
    listening: Arc<Gate>,
}

impl Door for TurboDoor {
    type Settings = TurboSettings;
    type Open = OpenTurboDoor;

    fn bind(settings: TurboSettings) -> Result<Self, BindError> {
        Ok(Self { listener: Listener::bind("turbo.listen", settings.section.listen)?, settings })
    }

    fn listeners(&self) -> Vec<(&'static str, SocketAddr)> {
        vec![(NAME, self.listener.local_addr())]
    }

    fn open(self, node: &mut NodeContext) -> anyhow::Result<OpenTurboDoor> {
        let Self { listener, settings: TurboSettings { section, connections } } = self;
        let gate = ConnectionGate::new(connections);
        let sessions = Sessions::new(SessionsParts {
            dialect: section.dialect,
            live: section.live,
            buffer_bytes_total: section.buffer_bytes_total,
            derp: node.handles.get(),
            accepting: node.accepting.clone(),
            packet: node.packet.clone(),
            tasks: node.tasks.clone(),
            fleet: node.fleet(),
        });
        // Asks for it, so that it is allowed before the first session comes.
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
        node.exporter.add(|registry| sessions.metrics().register(registry));
        let arrival = Arrival::new(ArrivalParts {
            tls: (section.dialect == Dialect::Causeway).then(|| node.tls.clone()),
            site: Arc::clone(&node.site),
            gate: Arc::clone(&gate),
            sessions: Arc::clone(&sessions),
            control: node.control.clone(),
            packet: node.packet.clone(),
            tasks: node.tasks.clone(),
        });
        let take = move |socket, remote| arrival.take(socket, remote);
        let address = reached_at(listener.local_addr(), &node.advertise.host_name);
        node.published.send_modify(|doors| drop(doors.insert(NAME.to_owned(), address)));
        // Sessions that are here may be carried while new ones are refused.
        let listening = Arc::<Gate>::default();
        let (behind, cancel, accepts) = (Arc::clone(&listening), node.tasks.cancel.clone(), node.ports.accept(NAME));
        node.tasks.spawn_on(&node.control, async move { listener.run_behind(&behind, cancel, accepts, take).await });
        Ok(OpenTurboDoor { gate, sessions, listening })
    }
}

impl OpenDoor<TurboSettings> for OpenTurboDoor {
    fn reload(&self, settings: TurboSettings) {
        self.gate.set_limits(settings.connections);
        self.sessions.reload(settings.section.live);
    }

    fn let_go(&self, over: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.sessions.let_go(over).await;
            self.listening.set_for_clients(false);
        })
    }

    fn take_again(&self) {
        self.sessions.take_again();
        self.listening.set_for_clients(true);
    }
}
