//! DERP: login and the life of a client connection on the packet pump (`docs/protocols/derp.md`).

mod accept;
mod backlog;
mod backpressure;
pub(crate) mod balancers;
pub(crate) mod config;
mod connection;
mod doctor_session;
mod door;
mod downlink;
pub(crate) mod frontend;
mod metrics;
pub(crate) mod outside_logins;
mod probe_session;
pub(crate) mod probed_ports;
pub(crate) mod prober_keys;
mod replay;
pub(crate) mod server_key;
mod upgraded;

use std::sync::Arc;
use std::time::Duration;

use causeway_proto::derp::handshake::server::ServerIdentity;
use causeway_proto::key::NodePublic;
use tokio_util::sync::CancellationToken;

pub(crate) use door::{DerpDoor, DerpSettings};
pub(crate) use metrics::DerpMetrics;
use outside_logins::OutsideLogins;
use probed_ports::ProbedPorts;
use prober_keys::ProberKeys;
pub(crate) use upgraded::{Opening, UpgradedStream};

use crate::base::config::Cidr;
use crate::dataplane::clients::Registry;
use crate::dataplane::forward::Accounting;
use crate::dataplane::pump::PacketSpawner;
use crate::dataplane::router::Router;
use crate::server::admission::Admission;
use accept::MeshTries;
use replay::ReplayCache;

/// What the DERP door needs of the node around it.
#[derive(Clone)]
pub(crate) struct DerpParts {
    /// The server's key, and the mesh keys it takes.
    pub identity: Arc<ServerIdentity>,
    /// Where stock derpers may mesh from; empty: nowhere.
    pub mesh_sources: Vec<Cidr>,
    /// Who may log in.
    pub admission: Arc<dyn Admission>,
    /// Where clients are registered.
    pub registry: Arc<Registry>,
    /// Where packets go.
    pub router: Arc<Router>,
    /// The node's packet accounting.
    pub accounting: Arc<Accounting>,
    /// Where connections live after login.
    pub spawner: PacketSpawner,
    /// Ends every connection.
    pub cancel: CancellationToken,
    /// Mean time between keep-alives; up to 5 s are added per connection.
    pub keep_alive: Duration,
}

impl std::fmt::Debug for DerpParts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DerpParts").field("mesh_sources", &self.mesh_sources).finish_non_exhaustive()
    }
}

/// Default of [`DerpParts::keep_alive`] (`derp.md` section 5.2).
pub(crate) const KEEP_ALIVE: Duration = Duration::from_secs(60);
/// Proxies close idle connections: nginx and AWS after 60 s, and Debian's HAProxy after 50 s.
const KEEP_ALIVE_PROXIED: Duration = Duration::from_secs(40);

/// The DERP door of a node.
#[derive(Debug)]
pub(crate) struct DerpServer {
    parts: DerpParts,
    /// `None`: no login is a prober's.
    probers: Option<ProberKeys>,
    probed_ports: ProbedPorts,
    outside_logins: Option<OutsideLogins>,
    is_proxied: bool,
    replays: ReplayCache,
    mesh_tries: MeshTries,
    metrics: DerpMetrics,
}

impl DerpServer {
    fn new(parts: DerpParts, probers: Option<ProberKeys>, outside_logins: Option<OutsideLogins>, is_proxied: bool) -> Arc<Self> {
        Arc::new(Self {
            parts,
            probers,
            probed_ports: ProbedPorts::default(),
            outside_logins,
            is_proxied,
            replays: ReplayCache::default(),
            mesh_tries: MeshTries::default(),
            metrics: DerpMetrics::default(),
        })
    }

    /// The server's public key, as in the MetaCert and the upgrade response.
    #[must_use]
    pub(crate) fn public_key(&self) -> NodePublic {
        self.parts.identity.public()
    }

    /// This area's metrics.
    #[must_use]
    pub(crate) const fn metrics(&self) -> &DerpMetrics {
        &self.metrics
    }
}

#[cfg(test)]
mod tests;
