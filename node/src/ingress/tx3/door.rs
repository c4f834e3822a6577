//! The door of tx3: its listener, and what it is told by the node.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use causeway_client::tx3::{Address, Identity, Place, Stack};
use causeway_proto::presence::KeySpace;
use causeway_proto::tx3::AddressError;
use futures::future::BoxFuture;

use super::NAME;
use super::admin::Tx3Admin;
use super::config::Tx3;
use super::fleet::HANDOVER;
use super::identities::{Identities, Missing};
use super::relay::{Relay, RelayParts};
use super::served::Served;
use crate::limits::connections::ConnectionLimits;
use crate::listener::addresses::host_of;
use crate::listener::tcp::{BindError, Listener};
use crate::protocol::context::NodeContext;
use crate::protocol::contract::{Door, OpenDoor};

/// What the door needs of the configuration.
#[derive(Debug)]
pub struct Tx3Settings {
    /// `[tx3]`.
    pub section: Tx3,
    /// `advertise.host_name`.
    pub host_name: String,
    /// `[limits]`, for the connections of this door.
    pub connections: ConnectionLimits,
}

/// The door, bound.
#[derive(Debug)]
pub struct Tx3Door {
    listener: Listener,
    /// Of this node alone.
    own: Option<Identity>,
    settings: Tx3Settings,
}

/// The door, open.
#[derive(Debug)]
pub struct OpenTx3Door(Arc<Relay>);

impl Door for Tx3Door {
    type Settings = Tx3Settings;
    type Open = OpenTx3Door;

    fn bind(settings: Tx3Settings) -> Result<Self, BindError> {
        let section = &settings.section;
        let listener = Listener::bind("tx3.listen", section.listen)?;
        let own = match (&section.identity, &section.identity_file) {
            (Some(identity), _) => Some(identity.clone()),
            (None, Some(file)) => Some(
                Identity::load_or_make(file)
                    .map_err(|error| BindError::new("tx3.identity_file", section.listen, std::io::Error::other(error)))?,
            ),
            (None, None) => None,
        };
        Ok(Self { listener, own, settings })
    }

    fn listeners(&self) -> Vec<(&'static str, SocketAddr)> {
        vec![(NAME, self.listener.local_addr())]
    }

    fn open(self, node: &mut NodeContext) -> anyhow::Result<OpenTx3Door> {
        let Self { listener, own, settings } = self;
        let place = settings.place(listener.local_addr())?;
        let relay = Relay::new(RelayParts {
            dialect: settings.section.dialect,
            connections: settings.connections,
            live: settings.section.live,
            control: node.control.clone(),
            packet: node.packet.clone(),
            tasks: node.tasks.clone(),
            fleet: node.fleet(),
        });
        node.handles.register(Tx3Admin(Arc::clone(&relay)));
        // Asks for it, so that it is allowed before the first target comes.
        if let Err(why) = node.claims.may_claim(KeySpace::Certificate) {
            tracing::debug!(%why, "cannot claim tx3 targets yet; they are reachable through this node only");
        }
        let taker = Arc::clone(&relay);
        node.protocols.add_streams(HANDOVER, move |stream, _| taker.take_call(stream))?;
        node.exporter.add(|registry| relay.metrics().register(registry));
        let taker = Arc::clone(&relay);
        let take = move |socket, remote| taker.take(socket, remote);
        let (accepting, cancel, accepts) = (Arc::clone(&node.accepting), node.tasks.cancel.clone(), node.ports.accept(NAME));
        node.tasks.spawn_on(&node.control, async move { listener.run_behind(&accepting, cancel, accepts, take).await });
        node.tasks.spawn_on(&node.control, Arc::clone(&relay).keep_time());
        let (published, dialect) = (node.published.clone(), settings.section.dialect);
        let publish = move |digest| {
            let address = Address::new(Some(digest), place.clone()).in_dialect(dialect).to_string();
            published.send_if_modified(|doors| doors.insert(NAME.to_owned(), address.clone()) != Some(address));
        };
        if let Some(own) = &own {
            relay.serve_as(vec![Served::new(own)?]);
            publish(own.digest());
        }
        if settings.section.shares {
            let missing = Missing::default();
            let why = Arc::clone(&missing);
            node.health.add_warning(move || why.lock().iter().cloned().collect());
            let fleet = node.tx3_identities.clone();
            let identities = Identities { relay: Arc::clone(&relay), own, fleet, missing, publish };
            let cancel = node.tasks.cancel.clone();
            node.tasks.spawn_on(&node.control, async move {
                cancel.run_until_cancelled(identities.keep()).await;
            });
        }
        Ok(OpenTx3Door(relay))
    }
}

impl Tx3Settings {
    /// Where clients reach the relay.
    fn place(&self, bound: SocketAddr) -> Result<Place, AddressError> {
        let own = || Place::new(Stack::Relay, &host_of(bound, &self.host_name), bound.port());
        self.section.advertise.clone().map_or_else(own, Ok)
    }
}

impl OpenDoor<Tx3Settings> for OpenTx3Door {
    fn reload(&self, settings: Tx3Settings) {
        self.0.reload(settings.connections, settings.section.live);
    }

    fn let_go(&self, over: Duration) -> BoxFuture<'_, ()> {
        Box::pin(self.0.let_go(over))
    }

    fn take_again(&self) {
        self.0.take_again();
    }
}
