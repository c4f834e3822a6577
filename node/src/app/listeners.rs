//! All listeners of a node: those of the client protocols, and its own. They are bound before anything else starts, and served
//! once everything is ready.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;

use tokio::runtime::Handle;

use super::doors::{self, BoundDoors};
use super::host::DerpListener;
use super::metrics_address;
use super::settings::{Config, Source};
use crate::admin::operator::server::{self as operator_port, OperatorPort};
use crate::app::mesh_port::{self, MeshPort};
use crate::base::lifecycle::tasks::Tasks;
use crate::server::http::Port;
use crate::server::http::metrics_port::{METRICS, MetricsPort};
use crate::server::listener::metrics::IngressMetrics;
use crate::server::listener::tcp::{BindError, Listener};

/// The bound addresses.
#[derive(Debug, Clone)]
pub(super) struct Bound {
    /// The address of DERP over TLS.
    pub(super) derp: SocketAddr,
    pub(super) derp_listener: DerpListener,
    /// All addresses, by the names that operators see.
    pub(super) all: BTreeMap<&'static str, SocketAddr>,
}

impl Bound {
    /// The listener called `name`, if there is one.
    pub(super) fn get(&self, name: &str) -> Option<SocketAddr> {
        self.all.get(name).copied()
    }
}

/// Listeners that are bound but not served yet. The kernel queues incoming connections meanwhile.
pub(super) struct Listeners {
    pub(super) bound: Bound,
    pub(super) doors: BoundDoors,
    pub(super) own: OwnPorts,
}

/// The listeners that belong to no client protocol.
pub(super) struct OwnPorts {
    metrics: Option<Listener>,
    mesh: Option<Listener>,
    operator: Option<Listener>,
}

impl Listeners {
    /// Binds every configured address. If one fails, none stays bound. The mesh port may be open already.
    pub(super) fn bind(
        config: &Config,
        source: &Source,
        mesh: Option<Listener>,
        derp_listener: DerpListener,
    ) -> Result<Self, BindError> {
        let optional = |field, address: Option<SocketAddr>| address.map(|address| Listener::bind(field, address)).transpose();
        let doors = doors::bind(config, &source.file, derp_listener)?;
        let mesh = mesh.map_or_else(|| optional("mesh.listen", config.mesh.listen), |mesh| Ok(Some(mesh)))?;
        let operator = optional("operator.listen", config.operator.listen)?;
        let metrics =
            config.metrics.listen.map(|wanted| metrics_address::bind(wanted, &config.node.data_dir, source)).transpose()?;
        let own = [(METRICS, &metrics), (mesh_port::LABEL, &mesh), (operator_port::LABEL, &operator)];
        let own = own.into_iter().filter_map(|(name, listener)| Some((name, listener.as_ref()?.local_addr())));
        let all: BTreeMap<_, _> = doors.listeners().chain(own).collect();
        let derp = all[Port::Derp.label()];
        Ok(Self { bound: Bound { derp, derp_listener, all }, doors, own: OwnPorts { metrics, mesh, operator } })
    }
}

impl OwnPorts {
    /// Starts the accept loops of these listeners.
    pub(super) fn serve(self, tasks: &Tasks, runtime: &Handle, counts: &IngressMetrics, handlers: Handlers) {
        let serve = |name, listener: Option<Listener>, take: Box<dyn FnMut(TcpStream, SocketAddr) + Send>| {
            if let Some(listener) = listener {
                tasks.spawn_on(runtime, listener.run(tasks.cancel.clone(), counts.accept(name), take));
            }
        };
        let Handlers { metrics, mesh, operator } = handlers;
        serve(METRICS, self.metrics, Box::new(move |socket, remote| metrics.take(socket, remote)));
        serve(mesh_port::LABEL, self.mesh, Box::new(move |socket, remote| mesh.take(socket, remote)));
        serve(operator_port::LABEL, self.operator, Box::new(move |socket, remote| operator.take(socket, remote)));
    }
}

/// The handlers for connections to the node's own ports.
pub(super) struct Handlers {
    pub(super) metrics: MetricsPort,
    pub(super) mesh: Arc<MeshPort>,
    pub(super) operator: OperatorPort,
}
