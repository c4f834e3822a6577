//! The tx3 listener: binds the port, starts the relay's tasks, and handles reloads and drains.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use causeway_client::tx3::{Address, Identity, Place, Stack};
use causeway_control::{NodeSet, Status};
use causeway_proto::checks::Code;
use causeway_proto::presence::KeySpace;
use causeway_proto::tunnel::TX3_PATH;
use causeway_proto::tx3::AddressError;
use futures::future::{BoxFuture, join3};
use tokio::sync::watch;
use tokio::time::sleep;

use super::NAME;
use super::access::{AccessSettings, Port};
use super::admin::Tx3Admin;
use super::config::Tx3;
use super::fleet::{CLAIM, HANDOVER};
use super::identities::{Identities, Missing};
use super::overview::Overview;
use super::relay::{Relay, RelayParts};
use super::served::Served;
use crate::dataplane::limits::connections::ConnectionLimits;
use crate::ingress::derp::frontend::Frontend;
use crate::server::listener::addresses::host_of;
use crate::server::listener::tcp::{BindError, Listener};
use crate::server::protocol::context::NodeContext;
use crate::server::protocol::contract::{Door, DrainPlan, OpenDoor};

/// How often the overview of the fleet's relays is rebuilt. It is polled, because a relay's condition can change without any
/// event.
const OVERVIEW_INTERVAL: Duration = Duration::from_millis(500);

/// The configuration that the tx3 listener needs.
#[derive(Debug)]
pub(crate) struct Tx3Settings {
    /// `[tx3]`.
    pub section: Tx3,
    /// Access settings, including those from outside `[tx3]`.
    pub access: AccessSettings,
    /// `advertise.host_name`.
    pub host_name: String,
    /// `[limits]`, which applies to tx3 connections.
    pub connections: ConnectionLimits,
}

/// The tx3 listener, bound but not yet serving.
#[derive(Debug)]
pub(crate) struct Tx3Door {
    /// `None`: the relay is served on the DERP port only.
    listener: Option<Listener>,
    /// This node's own certificate.
    own: Option<Identity>,
    settings: Tx3Settings,
}

/// The running tx3 listener.
#[derive(Debug)]
pub(crate) struct OpenTx3Door(Arc<Relay>);

impl Door for Tx3Door {
    type Settings = Tx3Settings;
    type Open = OpenTx3Door;

    fn bind(settings: Tx3Settings) -> Result<Self, BindError> {
        let section = &settings.section;
        if !settings.access.has_listener {
            return Ok(Self { listener: None, own: section.identity.clone(), settings });
        }
        let listener = Some(Listener::bind("tx3.listen", section.listen)?);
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
        self.listener.iter().map(|listener| (NAME, listener.local_addr())).collect()
    }

    fn open(self, node: &mut NodeContext) -> anyhow::Result<OpenTx3Door> {
        let Self { listener, own, settings } = self;
        let place = listener.as_ref().map(|listener| settings.place(listener.local_addr())).transpose()?;
        let Tx3Settings { section, access, connections, .. } = settings;
        let relay = Relay::new(RelayParts {
            dialect: section.dialect,
            acceptor: node.acceptor(NAME, connections, section.balancers),
            live: section.live,
            access,
            ephemeral: Served::new(&Identity::generate()?)?,
            fleet: node.fleet(),
            networks: Arc::clone(&node.networks),
        });
        attach(&relay, node)?;
        let (published, dialect) = (node.published.clone(), section.dialect);
        let publish = move |digest| {
            let Some(place) = place.clone() else { return };
            let address = Address::new(Some(digest), place).in_dialect(dialect).to_string();
            published.send_if_modified(|doors| doors.insert(NAME.to_owned(), address.clone()) != Some(address));
        };
        let (fleet, missing) = (section.shares.then(|| node.tx3_identities.clone()), Missing::default());
        let why = Arc::clone(&missing);
        node.health.add_check(Code::TunnelsWaiting, move || why.lock().iter().cloned().collect());
        let identities = Identities { relay: Arc::clone(&relay), own, own_file: section.identity_file, fleet, missing, publish };
        identities.serve(&[]);
        let (cancel, followed, tunnels) = (node.tasks.cancel.clone(), Arc::clone(&relay), node.tunnels.clone());
        let nodes = node.nodes.clone();
        let status = node.status.clone();
        node.tasks.spawn_on(&node.control, async move {
            cancel
                .run_until_cancelled(join3(
                    identities.keep(),
                    followed.access.follow(tunnels),
                    follow_nodes(&followed, nodes, status),
                ))
                .await;
        });
        if let Some(listener) = listener {
            listen(listener, &relay, node);
        }
        Ok(OpenTx3Door(relay))
    }
}

/// Connects the relay to the node's operator API, mesh port, DERP port, metrics and health.
fn attach(relay: &Arc<Relay>, node: &mut NodeContext) -> anyhow::Result<()> {
    node.handles.register(Tx3Admin(Arc::clone(relay)));
    let taker = Arc::clone(relay);
    node.protocols.add_streams(HANDOVER, move |stream, _| taker.take_call(stream))?;
    node.streams.tolerate_pauses(HANDOVER);
    let taker = Arc::clone(relay);
    node.protocols.add_streams(CLAIM, move |stream, _| taker.take_claim(stream))?;
    node.streams.tolerate_pauses(CLAIM);
    if let Some(derp) = node.handles.get::<Arc<Frontend>>() {
        derp.mount(TX3_PATH, Arc::<Relay>::downgrade(relay));
    }
    node.exporter.add(|registry| relay.metrics().register(registry));
    let watched = Arc::downgrade(relay);
    node.health.add_check(Code::Tx3Open, move || {
        watched.upgrade().and_then(|relay| relay.access.warning()).map(str::to_owned).into_iter().collect()
    });
    node.tasks.spawn_on(&node.control, Arc::clone(relay).expire_waiting());
    Ok(())
}

/// Keeps the overview of relays that clients receive up to date.
async fn follow_nodes(relay: &Relay, nodes: watch::Receiver<Arc<NodeSet>>, status: Status) {
    loop {
        relay.access.until_on_derp_port().await;
        let conditions = status.relay_conditions();
        let overview = Overview::new(status.own(), &nodes.borrow(), &conditions);
        relay.access.set_stale(conditions.len() > 1 && !status.is_caught_up());
        relay.overview.send_if_modified(|known| std::mem::replace(known, overview) != *known);
        sleep(OVERVIEW_INTERVAL).await;
    }
}

fn listen(listener: Listener, relay: &Arc<Relay>, node: &NodeContext) {
    // Ask the fleet to allow claims on targets now, so that it has done so before the first target registers.
    if let Err(why) = node.claims.may_claim(KeySpace::Certificate) {
        tracing::debug!(%why, "cannot claim tx3 targets yet; they are reachable through this node only");
    }
    let taker = Arc::clone(relay);
    let take = move |socket, remote| taker.take(Port::Listener, socket, remote);
    let (accepting, cancel, accepts) = (Arc::clone(&node.accepting), node.tasks.cancel.clone(), node.ports.accept(NAME));
    node.tasks.spawn_on(&node.control, async move { listener.run_behind(&accepting, cancel, accepts, take).await });
}

impl Tx3Settings {
    /// The address at which clients reach the relay.
    fn place(&self, bound: SocketAddr) -> Result<Place, AddressError> {
        let own = || Place::new(Stack::Relay, &host_of(bound, &self.host_name), bound.port());
        self.section.advertise.clone().map_or_else(own, Ok)
    }
}

impl OpenDoor<Tx3Settings> for OpenTx3Door {
    fn reload(&self, settings: Tx3Settings) {
        self.0.reload(settings.connections, settings.section.live, settings.access);
    }

    fn let_go(&self, plan: DrainPlan) -> BoxFuture<'_, usize> {
        Box::pin(self.0.let_go(plan))
    }

    fn take_again(&self) {
        self.0.take_again();
    }
}
