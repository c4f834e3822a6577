//! A minimal node for tests, without a control plane, disk or sockets. Each test adds the parts that it needs.

#[cfg(test)]
mod linked;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::SystemTime;

use causeway_control::presence::{OwnerLog, PresenceView};
use causeway_proto::id::{BootId, Epoch, NodeId, RegionId};
use causeway_proto::key::NodePublic;
use causeway_proto::link::frame::Stale;
use causeway_proto::packet::RoutedPacket;
use tokio_util::sync::CancellationToken;

use crate::dataplane::clients::{Announce, ClientFacts, Registration, Registry, RegistryParts};
use crate::dataplane::derp_mesh::Derpers;
use crate::dataplane::forward::Verdict;
use crate::dataplane::forward::links::NodeLinks;
use crate::dataplane::networks::Networks;
use crate::dataplane::pump::queues::PumpShared;
use crate::dataplane::router::{Router, RouterParts};
#[cfg(test)]
pub(crate) use linked::LinkedNode;

/// The epoch of every test node.
pub const EPOCH: Epoch = Epoch(1);

/// A stand-in for the mesh links of a node that has no peers: every link is down.
#[derive(Debug)]
pub struct NoLinks;

impl NodeLinks for NoLinks {
    fn is_up(&self, _: NodeId) -> bool {
        false
    }

    fn forward_to(&self, _: NodeId, packet: RoutedPacket) -> Verdict<RoutedPacket> {
        Verdict::LinkDown(packet)
    }

    fn tell_stale(&self, _: NodeId, _: Stale) -> bool {
        false
    }
}

/// Maximum number of client keys that a test node learns from meshed derper servers.
const DERPER_KEYS_MAX: usize = 100;

/// A node's client registry, presence view and packet accounting.
#[derive(Debug)]
pub struct LoneNode {
    /// The node's ID.
    pub id: NodeId,
    /// The presence claims of all nodes.
    pub view: Arc<PresenceView>,
    /// The node's own claims.
    pub log: OwnerLog,
    /// Its clients.
    pub registry: Arc<Registry>,
    /// The clients of the derper servers that mesh with this node.
    pub derpers: Arc<Derpers>,
    /// Packet accounting and the queues' memory budget.
    pub pump: PumpShared,
}

impl Default for LoneNode {
    /// Node 1 of region 1.
    fn default() -> Self {
        Self::new(NodeId(1), RegionId(1))
    }
}

impl LoneNode {
    /// A node in its first epoch, with default limits.
    #[must_use]
    pub fn new(id: NodeId, region: RegionId) -> Self {
        Self::with_networks(id, region, Networks::default())
    }

    /// A node whose meters can be read.
    #[cfg(test)]
    pub(crate) fn metered() -> Self {
        Self::with_networks(NodeId(1), RegionId(1), Networks::metered())
    }

    fn with_networks(id: NodeId, region: RegionId, networks: Networks) -> Self {
        let view = Arc::new(PresenceView::new(id, region));
        let log = OwnerLog::new(id, EPOCH, BootId(u128::from(id.0).to_be_bytes()), Arc::clone(&view));
        let pump = PumpShared::new();
        let parts = RegistryParts {
            owner_log: log.clone(),
            view: Arc::clone(&view),
            clock: Arc::new(SystemTime::now),
            pump: pump.clone(),
            announce: Announce::Region,
        };
        let registry = Registry::with_networks(parts, Arc::new(networks), CancellationToken::new());
        let derpers = Derpers::new(Arc::clone(&registry), DERPER_KEYS_MAX);
        Self { id, view, log, registry, derpers, pump }
    }

    /// Creates the node's router, with the mesh `links` to other nodes.
    #[must_use]
    pub fn router(&self, links: Arc<dyn NodeLinks>) -> Arc<Router> {
        Router::new(RouterParts {
            own: self.id,
            registry: Arc::clone(&self.registry),
            view: Arc::clone(&self.view),
            links,
            derpers: Arc::clone(&self.derpers),
            accounting: Arc::clone(&self.pump.accounting),
            sampler: || false,
        })
    }
}

pub use crate::admin::usage::synthetic::write_usage;

/// Logs a client in.
///
/// # Panics
/// The registry refuses the client.
#[must_use]
pub fn connect(registry: &Arc<Registry>, key: NodePublic) -> Registration {
    let facts = ClientFacts::ordinary(key, SocketAddr::from(([127, 0, 0, 1], 1)));
    let now = tokio::time::Instant::now().into_std();
    registry.register(facts, CancellationToken::new(), now).expect("the client is taken")
}

/// Polls until `is_reached`, and fails the test if that takes too long.
#[cfg(test)]
pub(crate) async fn until(what: &str, mut is_reached: impl FnMut() -> bool) {
    use tokio::time::{Duration, sleep, timeout};
    let polling = async {
        while !is_reached() {
            sleep(Duration::from_millis(2)).await;
        }
    };
    timeout(Duration::from_secs(20), polling).await.unwrap_or_else(|_| panic!("timed out waiting for {what}"));
}
