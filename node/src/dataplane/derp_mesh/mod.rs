//! Links to upstream derpers (Tailscale's `derper` servers) that this node dials and watches, so that their clients are reachable
//! from the whole fleet (`derp.md` section 8).
//!
//! A link is a client connection that logs in with this node's server key and the DERP mesh key. The derper announces its clients
//! on it, and this node sends ForwardPacket frames. The node claims those keys at a lower priority than any node's own client.
//! Derpers that dial this node log in like other clients (`ingress/derp`).

pub(crate) mod config;
mod connection;
mod link;
pub(crate) mod metrics;
mod supervisor;
mod table;

use std::sync::Arc;

use causeway_client::Trust;
use causeway_control::NodeSet;
use causeway_proto::key::{MeshKey, NodePrivate};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::dataplane::pump::PacketSpawner;
use crate::dataplane::pump::queues::PumpShared;
use config::Derper;
pub use link::DerperLink;
pub use table::Derpers;
pub(crate) use table::ExternalLink;

/// The dependencies of the links.
#[derive(Clone)]
pub(crate) struct DerpMeshParts {
    /// The node's server key, with which it logs in.
    pub server_key: NodePrivate,
    /// The DERP mesh key.
    pub mesh_key: MeshKey,
    /// The roots that verify the derpers, or `None` for the system's.
    pub trust: Option<Trust>,
    /// The fleet's nodes, which are skipped if they are listed as derpers.
    pub nodes: watch::Receiver<Arc<NodeSet>>,
    /// The table of the derpers' clients.
    pub derpers: Arc<Derpers>,
    /// Packet accounting and the queues' memory budget.
    pub pump: PumpShared,
    /// Spawns the links' tasks.
    pub spawner: PacketSpawner,
    /// Closes every link.
    pub cancel: CancellationToken,
}

impl std::fmt::Debug for DerpMeshParts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DerpMeshParts").finish_non_exhaustive()
    }
}

/// Maintains a link to each derper in `with` until cancelled.
pub(crate) fn start(parts: &DerpMeshParts, with: &[Derper]) {
    for derper in with {
        parts.spawner.spawn(supervisor::keep(parts.clone(), derper.clone()));
    }
}

#[cfg(test)]
mod tests;
