//! Lists the client protocols ("doors") of a node, and binds, starts, reloads and drains them together.

use std::any::TypeId;
#[cfg(test)]
use std::net::Ipv4Addr;
use std::net::SocketAddr;

use causeway_proto::derp::handshake::server::MeshKeys;
use futures::future::{BoxFuture, join_all};

use super::host::DerpListener;
use super::limits;
use super::settings::{Config, FileConfig};
use crate::dataplane::clients::ClientLimits;
use crate::dataplane::limits::connections::ConnectionLimits;
use crate::ingress::derp::{DerpDoor, DerpSettings};
#[cfg(test)]
use crate::ingress::pigeon::PigeonLoft;
use crate::ingress::quicpipe::{QuicpipeDoor, QuicpipeSettings};
use crate::ingress::stun::{StunServer, StunSettings};
use crate::ingress::turbo::{TurboDoor, TurboSettings};
use crate::ingress::tx3::{AccessSettings, Tx3Door, Tx3Settings};
use crate::server::listener::tcp::BindError;
use crate::server::protocol::context::NodeContext;
use crate::server::protocol::contract::{Door, DrainPlan, OpenDoor};

/// Binds the listeners of every configured protocol. If one fails, none stays bound.
pub(super) fn bind(config: &Config, file: &FileConfig, derp_listener: DerpListener) -> Result<BoundDoors, BindError> {
    let bind_derp = match derp_listener {
        DerpListener::Node => DerpDoor::bind,
        DerpListener::Host => DerpDoor::bind_external,
    };
    let doors = [
        bound_with::<DerpDoor>(config, file, |config, _| Some(derp(config)), bind_derp)?,
        bound::<StunServer>(config, file, |config, _| stun(config))?,
        bound::<Tx3Door>(config, file, |config, file| Some(tx3(config, file)))?,
        bound::<TurboDoor>(config, file, turbo)?,
        bound::<QuicpipeDoor>(config, file, |config, _| quicpipe(config))?,
        #[cfg(test)]
        bound::<PigeonLoft>(config, file, |_, _| Some((Ipv4Addr::LOCALHOST, 0).into()))?,
    ];
    Ok(BoundDoors(doors.into_iter().flatten().collect()))
}

fn derp(config: &Config) -> DerpSettings {
    let (mesh, limits) = (config.derp_mesh.as_ref(), &config.limits);
    DerpSettings {
        listen: config.derp.listen,
        plain_http_listen: config.derp.plain_http_listen,
        balancers: config.proxy_protocol.clone(),
        mesh_keys: MeshKeys { current: mesh.map(|mesh| mesh.key.clone()), previous: None },
        mesh_sources: mesh.map(|mesh| mesh.allow.clone()).unwrap_or_default(),
        connections: limits::connection_limits(limits),
        handshakes: limits::handshakes(limits),
        proxied: limits.unauthenticated,
        clients: ClientLimits::from(limits),
    }
}

pub(super) fn stun(config: &Config) -> Option<StunSettings> {
    let answers_per_second = config.limits.stun_answers_per_second;
    config.stun.map(|section| StunSettings { section, answers_per_second })
}

/// The tx3 settings. The tx3 relay runs even without a listener of its own, because the fleet can enable tunnels at any time.
fn tx3(config: &Config, file: &FileConfig) -> Tx3Settings {
    let section = config.tx3.clone().unwrap_or_else(|| file.tx3.served_at(config.derp.listen, &mut file.check_for(config)));
    let access = AccessSettings {
        has_listener: config.tx3.is_some(),
        on_derp_port: file.tx3.on_derp_port,
        is_admission_open: config.admission.is_open(),
        tokens: config.quicpipe.as_ref().map(|quicpipe| quicpipe.tokens()),
    };
    let connections = limits::connection_limits(&config.limits);
    let connections = ConnectionLimits { total: section.live.connections.min(connections.total), ..connections };
    Tx3Settings { section, access, host_name: config.advertise.host_name.clone(), connections }
}

fn turbo(config: &Config, file: &FileConfig) -> Option<TurboSettings> {
    let without_listener = || file.turbo.served_at(config.derp.listen, &mut file.check_for(config));
    let section = config.turbo.clone().or_else(|| file.turbo.on_derp_port.then(without_listener))?;
    let connections = limits::connection_limits(&config.limits);
    let of_source = section.live.connections_per_source;
    let connections = ConnectionLimits {
        total: section.live.connections.min(connections.total),
        authenticated_per_ipv4: of_source,
        authenticated_per_ipv6: of_source,
        ..connections
    };
    Some(TurboSettings { section, has_listener: config.turbo.is_some(), connections })
}

fn quicpipe(config: &Config) -> Option<QuicpipeSettings> {
    let connections = limits::connection_limits(&config.limits);
    config.quicpipe.clone().map(|section| QuicpipeSettings { section, connections })
}

/// The protocols whose addresses are bound.
pub(super) struct BoundDoors(Vec<Box<dyn Bound>>);

impl BoundDoors {
    /// The addresses of all listeners, by name.
    pub(super) fn listeners(&self) -> impl Iterator<Item = (&'static str, SocketAddr)> {
        self.0.iter().flat_map(|door| door.listeners())
    }

    /// Starts serving clients on all protocols.
    pub(super) fn open(self, node: &mut NodeContext) -> anyhow::Result<OpenDoors> {
        let doors = self.0.into_iter().map(|door| door.open(node)).collect::<Result<_, _>>()?;
        Ok(OpenDoors { doors })
    }
}

/// The protocols that are serving.
pub(super) struct OpenDoors {
    doors: Vec<Box<dyn Open>>,
}

impl OpenDoors {
    /// Passes each protocol its part of a reloaded configuration.
    pub(super) fn reload(&self, config: &Config, file: &FileConfig) {
        limits::log_if_lowered(&config.limits);
        self.doors.iter().for_each(|door| door.reload(config, file));
    }

    /// Disconnects the clients of every protocol according to `plan`. The listeners must be closed, so that the clients reconnect
    /// elsewhere. Returns how many tunnel streams were cut.
    pub(super) async fn drain(&self, plan: DrainPlan) -> usize {
        join_all(self.doors.iter().map(|door| door.let_go(plan))).await.into_iter().sum()
    }

    /// Disconnects the clients of every protocol except DERP, for a shutdown.
    pub(super) async fn drain_all_but_derp(&self) {
        join_all(self.doors.iter().filter(|door| !door.is_derp()).map(|door| door.let_go(DrainPlan::default()))).await;
    }

    /// Resumes serving clients, however far a drain has got.
    pub(super) fn take_again(&self) {
        self.doors.iter().for_each(|door| door.take_again());
    }
}

/// Extracts a protocol's settings from the configuration. `None` means that the protocol is disabled.
type Part<D> = fn(&Config, &FileConfig) -> Option<<D as Door>::Settings>;

/// A protocol, with the function that extracts its settings.
struct Listed<D: Door, State> {
    state: State,
    part: Part<D>,
}

/// A bound [`Listed`] protocol, with its type erased.
trait Bound {
    fn listeners(&self) -> Vec<(&'static str, SocketAddr)>;
    fn open(self: Box<Self>, node: &mut NodeContext) -> anyhow::Result<Box<dyn Open>>;
}

/// A serving [`Listed`] protocol, with its type erased.
trait Open: Send + Sync {
    fn is_derp(&self) -> bool;
    fn reload(&self, config: &Config, file: &FileConfig);
    fn let_go(&self, plan: DrainPlan) -> BoxFuture<'_, usize>;
    fn take_again(&self);
}

fn bound<D: Door>(config: &Config, file: &FileConfig, part: Part<D>) -> Result<Option<Box<dyn Bound>>, BindError> {
    bound_with(config, file, part, D::bind)
}

fn bound_with<D: Door>(
    config: &Config,
    file: &FileConfig,
    part: Part<D>,
    bind: fn(D::Settings) -> Result<D, BindError>,
) -> Result<Option<Box<dyn Bound>>, BindError> {
    let Some(settings) = part(config, file) else { return Ok(None) };
    Ok(Some(Box::new(Listed::<D, D> { state: bind(settings)?, part })))
}

impl<D: Door> Bound for Listed<D, D> {
    fn listeners(&self) -> Vec<(&'static str, SocketAddr)> {
        self.state.listeners()
    }

    fn open(self: Box<Self>, node: &mut NodeContext) -> anyhow::Result<Box<dyn Open>> {
        Ok(Box::new(Listed::<D, D::Open> { state: self.state.open(node)?, part: self.part }))
    }
}

impl<D: Door> Open for Listed<D, D::Open> {
    fn is_derp(&self) -> bool {
        TypeId::of::<D>() == TypeId::of::<DerpDoor>()
    }

    fn reload(&self, config: &Config, file: &FileConfig) {
        if let Some(settings) = (self.part)(config, file) {
            self.state.reload(settings);
        }
    }

    fn let_go(&self, plan: DrainPlan) -> BoxFuture<'_, usize> {
        self.state.let_go(plan)
    }

    fn take_again(&self) {
        self.state.take_again();
    }
}

#[cfg(test)]
mod tests;
