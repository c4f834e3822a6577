//! The control plane of a node: who is in the fleet, who holds which client, and the consensus behind both.
//!
//! The node links this library, starts it once with [`ControlPlane::start`] and then only holds [`Handles`]. Nothing here touches
//! packets, and nothing the node serves to clients waits for Raft.
//!
//! An `async fn` is compiled again in each crate and codegen unit that awaits it. The large operations that many callers share
//! therefore return boxed futures, and are never inlined.

#![expect(unreachable_pub, reason = "modules are private: what is `pub` in them is for the rest of the crate")]
// Hidden modules are public only because release 96b31bc exported them. The test build still reports what dependencies deprecate.
#![cfg_attr(not(test), allow(deprecated, reason = "the crate uses its own hidden modules"))]

#[doc(hidden)]
pub mod admin;
#[doc(hidden)]
pub mod config;
#[doc(hidden)]
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use the items at the crate root"))]
pub mod data_dir;
mod derpmap;
mod directory;
pub mod discovery;
mod durable;
#[doc(hidden)]
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use the items at the crate root"))]
pub mod epoch;
#[doc(hidden)]
pub mod error;
mod fleet;
mod followers;
pub mod identity;
mod level;
pub mod mesh_server;
#[doc(hidden)]
pub mod metrics;
mod newcomer;
#[doc(hidden)]
pub mod peers;
mod platform;
pub mod presence;
#[doc(hidden)]
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use the items at the crate root"))]
pub mod raft;
mod records;
mod refusals;
mod released;
mod reports;
mod restart_marker;
mod start;
#[doc(hidden)]
pub mod status;
mod task;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod ticker;
mod usability;
mod verdict;
#[doc(hidden)]
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use the items at the crate root"))]
pub mod watch;

use std::sync::Arc;

use causeway_proto::derpmap::DerpMap;
use causeway_proto::id::{BootId, Epoch};
use tokio::sync;
use tonic::service::Routes;

#[doc(hidden)]
pub use admin::policy::{PolicyStore, policy_file};
pub use admin::secrets::{Secret, Secrets};
#[doc(hidden)]
pub use admin::succession::MemberState;
pub use admin::{Admin, CommittedClaim, EvictionCost};
pub use config::{Config, Deps, RaftProfile, Tracing, WallClock};
#[doc(hidden)]
pub use derpmap::build::set_entry as set_derp_map_entry;
pub use derpmap::build::{balancer_entry, entry as derp_map_entry};
pub use discovery::{NodeEntry, NodeSet, Seeds};
pub use error::{AdminError, Fatal, StartError};
pub use fleet::MeshKeys;
#[doc(hidden)]
pub use fleet::clocks::OFFSET_MAX_US as CLOCK_OFFSET_MAX_US;
#[doc(hidden)]
pub use identity::standalone_key::{standalone_key, standalone_key_file};
pub use identity::{Alpn, MeshStream, MeshTls, MeshTlsError, PeerIdentity, PeerStream};
pub use level::Feature;
pub use metrics::ControlMetrics;
pub use newcomer::{Newcomer, incarnation, mesh_key_file};
pub use peers::{ChannelUse, PeerChannel, PeerChannels};
#[doc(hidden)]
pub use platform::on_disk;
#[doc(hidden)]
pub use records::tunnels::{Invited, TunnelSettings, TunnelWatch};
pub use start::{ControlPlane, check_data_dir, check_raft_files};
pub use status::Status;
pub use usability::{Published, Usability, UsabilityBoard};
#[doc(hidden)]
pub use verdict::readdress_step;

use presence::{OwnerLog, PresenceView};

/// The log target of what operators change, or try to.
pub const AUDIT_TARGET: &str = "audit";

/// What the rest of a node sees of its control plane. Its tasks end with the cancel token they were started with.
#[derive(Debug)]
pub struct Handles {
    /// This node, as peers see it.
    pub identity: PeerIdentity,
    /// This process's epoch.
    pub epoch: Epoch,
    /// Random at each process start.
    pub boot_id: BootId,
    /// Who holds which client, as known here.
    pub view: Arc<PresenceView>,
    /// This node's own claims.
    pub owner_log: OwnerLog,
    /// All known nodes, this one included.
    pub nodes: sync::watch::Receiver<Arc<NodeSet>>,
    /// The map that clients are served: the newest that Raft has, else the last one of before. `None`: this node has none yet.
    pub derp_map: sync::watch::Receiver<Option<Arc<DerpMap>>>,
    /// Makes and accepts node-to-node connections, packet links as well.
    pub mesh_tls: Arc<MeshTls>,
    /// Takes up other mesh keys.
    pub mesh_keys: MeshKeys,
    /// What each node is worth to clients; this one says it there of itself.
    pub usability: Arc<UsabilityBoard>,
    /// gRPC channels to other nodes.
    pub peers: PeerChannels,
    /// The control plane's services, for [`mesh_server::serve`]; the node may add its own.
    pub routes: Routes,
    /// What operators see.
    pub status: Status,
    /// What operators do.
    pub admin: Admin,
    /// The certificates of the fleet's tx3 relays.
    pub tx3_identities: Secrets,
    /// What is counted here, to be registered by the node.
    pub metrics: ControlMetrics,
    /// Set when the process must stop.
    pub fatal: sync::watch::Receiver<Option<Fatal>>,
}
