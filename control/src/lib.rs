//! The control plane of a Causeway node: which node holds which client, and which nodes are in the fleet.
//!
//! # Presence
//!
//! To forward a packet, a node must know which node its destination is connected to. That knowledge is called [`presence`]:
//!
//! ```text
//!              +--> watch stream (one hop, no leader) --+
//! owner log ---+                                        +--> view --> the node's router
//!              +--> Raft table (durable, consistent) ---+
//! ```
//!
//! 1. Each node is the only writer of its [`OwnerLog`]. It *claims* a client's key at login, and *releases* it at disconnect.
//! 2. The log reaches the other nodes over two paths. `watch` streams it directly to each peer, and works without a quorum.
//!    `raft` commits it to the [`Table`](presence::Table), which survives restarts.
//! 3. Each node's [`PresenceView`] holds the longest prefix of every log from either path, and answers the router's lookups.
//!
//! # Using the crate
//!
//! The node calls [`ControlPlane::start`] once, and then holds only [`Handles`]: its owner log, the view, the [`NodeSet`],
//! [`Status`] for what operators read, and [`Admin`] for what they change. Nothing here touches packets, and nothing the node
//! serves to clients waits for Raft.
//!
//! # Layers
//!
//! Each folder is a layer, and imports only from those listed before it.
//!
//! | folder | job |
//! | --- | --- |
//! | `presence` | the owner log, the table and the view, without I/O or a clock |
//! | `base` | configuration, durable files, node identity and mutual TLS, discovery, channels to other nodes |
//! | `watch` | stream the owner log to each peer, and follow the peers' logs |
//! | `raft` | the Raft group: its log, snapshots, network, and the state machine that applies commands to the table |
//! | `fleet` | form and join a fleet, propose the owner log, fence silent nodes; the data directory, records and health verdicts |
//! | `api` | start the control plane; operators' actions, the status, the DERP map and metrics |
//!
//! An `async fn` is compiled again in each crate and codegen unit that awaits it. The large operations that many callers share
//! therefore return boxed futures, and are never inlined.

// The layers, lowest first.
pub mod presence;

mod base;

mod watch;

mod raft;

mod fleet;

mod api;

#[cfg(any(test, feature = "testing"))]
pub mod testing;

use std::sync::Arc;

use causeway_proto::derpmap::DerpMap;
use causeway_proto::id::{BootId, Epoch};
use tokio::sync;
use tonic::service::Routes;

pub use api::admin::policy::{PolicyStore, policy_file};
pub use api::admin::secrets::{Secret, Secrets};
pub use api::admin::succession::MemberState;
pub use api::admin::{Admin, CommittedClaim, EvictionCost};
pub use api::derpmap::build::set_entry as set_derp_map_entry;
pub use api::derpmap::build::{balancer_entry, entry as derp_map_entry};
pub use api::metrics::ControlMetrics;
pub use api::newcomer::{Newcomer, incarnation, mesh_key_file};
pub use api::start::{ControlPlane, check_data_dir, check_raft_files};
pub use api::status::{ProbeTarget, Status};
pub use base::config::{Config, Deps, RaftProfile, Tracing, WallClock};
pub use base::discovery::{NodeEntry, NodeSet, Seeds};
pub use base::identity::standalone_key::{standalone_key, standalone_key_file};
pub use base::identity::{Alpn, MeshStream, MeshTls, MeshTlsError, PeerIdentity, PeerStream};
pub use base::level::Feature;
pub use base::peers::{ChannelUse, PeerChannel, PeerChannels};
pub use base::platform::{ByteStream, Simulator, on_disk};
pub use base::usability::{Published, UsabilityBoard};
pub use base::{discovery, identity, mesh_server};
pub use fleet::MeshKeys;
pub use fleet::clocks::OFFSET_MAX_US as CLOCK_OFFSET_MAX_US;
pub use fleet::error::{AdminError, Fatal, StartError};
pub use fleet::records::tunnels::{Invited, TunnelSettings, TunnelWatch};
pub use fleet::removals::Resolution;
pub use fleet::verdict::readdress_step;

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
