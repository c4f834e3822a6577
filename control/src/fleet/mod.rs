//! Fleet membership and coordination: forming a fleet, introductions, joining, heartbeats and Raft proposals. [`Fleet`] holds the
//! state that the background tasks and the gRPC services share.

mod backup;
mod bootstrap;
pub(crate) mod change;
mod checked;
pub(crate) mod clocks;
pub(crate) mod conflicts;
pub(crate) mod data_dir;
pub(crate) mod directory;
mod encounter;
pub(crate) mod error;
mod evidence;
mod fatal;
mod first_contact;
mod gossip;
mod health;
mod heartbeat;
mod incarnations;
mod join;
mod key_spaces;
mod leader_check;
mod leadership;
mod leases;
mod membership;
mod mesh_keys;
mod orders;
mod peer_service;
mod policy;
mod proposal_rates;
mod proposer;
mod record_changes;
pub(crate) mod records;
mod recovery;
pub(crate) mod rejoin;
mod relay;
pub(crate) mod removals;
mod replacement;
mod service;
mod splits;
pub(crate) mod verdict;
mod votes;

use std::sync::Arc;
use std::time::Duration;

use causeway_proto::id::{BootId, Epoch, NodeId};
use causeway_rpc::v1;
use causeway_rpc::v1::fleet_client::FleetClient;
use causeway_rpc::wire::peer::peer_client::PeerClient;
use tonic::Status;

pub(crate) use bootstrap::{choose_voters, init_cluster, keep_standalone_formed};
pub(crate) use encounter::Presented;
pub(crate) use first_contact::Starting;
pub(crate) use gossip::exchange_reports;
pub(crate) use heartbeat::{drive_fences, send_heartbeats};
pub(crate) use incarnations::Incarnation;
pub(crate) use join::meet_and_join;
pub(crate) use key_spaces::allow_all_spaces;
pub(crate) use leadership::{HANDOVER_TIMEOUT, keep_leader_connected};
pub(crate) use leases::keep_leases;
pub(crate) use membership::{keep_members, majority_without};
pub use mesh_keys::MeshKeys;
pub(crate) use mesh_keys::change_mesh_keys;
pub(crate) use peer_service::PeerService;
pub(crate) use proposer::propose_own_log;
pub(crate) use record_changes::keep_records_readable;
pub(crate) use service::FleetService;

use crate::base::config::{Config, Deps, WallClock};
use crate::base::identity::{Keyring, PeerIdentity, standalone_key};
use crate::base::level::{HeardLevels, LEVEL_KNOWN};
use crate::base::peers::{ChannelUse, MESSAGE_SIZE_MAX, PeerChannel, PeerChannels};
use crate::base::reports::Reports;
use crate::base::ticker::Ticker;
use crate::base::usability::UsabilityBoard;
use crate::presence::{OwnerLog, PresenceView};
use crate::raft::Consensus;
use crate::raft::history::Branch;
use crate::watch::micros;
use bootstrap::Formation;
use checked::ChangeLock;
use data_dir::{DataDir, SEALING_KEYS_FILE};
use directory::Directory;
use fatal::FatalSignal;
use heartbeat::Fences;
use incarnations::Incarnations;
use join::Joining;
use key_spaces::KeySpaceRequests;
use membership::Membership;
use mesh_keys::KeyRotation;
use records::RecordStore;
use splits::Sightings;

/// Timeout of a call to a peer.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of a proposal at the leader, including the round trip to a quorum.
pub(crate) const PROPOSE_TIMEOUT: Duration = Duration::from_secs(6);

/// Maximum size of a request to the `Fleet` service. The largest one is a change that carries a policy.
const REQUEST_LEN_MAX: usize = causeway_rpc::policy::MESSAGE_LEN_MAX;

/// The identity that this process presents to its peers.
#[derive(Debug, Clone)]
pub(crate) struct Own {
    pub(crate) identity: PeerIdentity,
    /// The record at startup. The directory has the current one.
    pub(crate) record: v1::NodeRecord,
    pub(crate) epoch: Epoch,
    pub(crate) boot_id: BootId,
}

impl Own {
    pub(crate) const fn id(&self) -> NodeId {
        self.identity.node_id
    }

    const fn incarnation(&self) -> Incarnation {
        Incarnation { epoch: self.epoch, boot_id: self.boot_id }
    }

    pub(crate) fn introduction(&self, clock: &WallClock, fleet_id: String) -> v1::Introduction {
        v1::Introduction {
            fleet_id,
            record: Some(self.record.clone()),
            epoch: self.epoch.0,
            boot_id: self.boot_id.0.to_vec().into(),
            clock_us: micros(clock()),
            feature_level: LEVEL_KNOWN,
            ..v1::Introduction::default()
        }
    }
}

/// The state that the control plane's tasks and services share: handles that most of them need, and one part per concern.
///
/// A part's fields are private to its module. Operations that span several parts are methods of `Fleet`.
///
/// Lock order: [`Formation`], `policy_upload` or the voter lock of [`Membership`], then [`ChangeLock`].
#[derive(Debug)]
pub(crate) struct Fleet {
    pub(crate) own: Own,
    clock: SharedClock,
    pub(crate) ticker: Ticker,
    pub(crate) consensus: Consensus,
    pub(crate) directory: Arc<Directory>,
    pub(crate) peers: PeerChannels,
    pub(crate) view: Arc<PresenceView>,
    pub(crate) owner_log: OwnerLog,

    pub(crate) usability: Arc<UsabilityBoard>,
    pub(crate) levels: Arc<HeardLevels>,
    pub(crate) reports: Reports,
    pub(crate) incarnations: Incarnations,
    pub(crate) joining: Joining,
    sightings: Sightings,
    pub(crate) dir: Arc<DataDir>,
    formation: Formation,
    membership: Membership,
    changes: ChangeLock,
    /// Held while a policy is replicated, because the state has room for one upload.
    policy_upload: tokio::sync::Mutex<()>,
    fences: Fences,
    key_spaces: KeySpaceRequests,
    pub(crate) records: RecordStore,
    pub(crate) rotation: KeyRotation,
    pub(crate) fatal: FatalSignal,
}

/// Wraps a wall clock to implement `Debug`.
#[derive(Clone)]
struct SharedClock(WallClock);

impl std::fmt::Debug for SharedClock {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("WallClock")
    }
}

impl Fleet {
    #[expect(clippy::too_many_arguments, reason = "called once, where everything is wired")]
    pub(crate) fn new(
        own: Own,
        deps: &Deps,
        dir: DataDir,
        consensus: Consensus,
        directory: Arc<Directory>,
        peers: PeerChannels,
        view: Arc<PresenceView>,
        owner_log: OwnerLog,
        config: &Config,
    ) -> Self {
        let keyring = Keyring::open(dir.path().join(SEALING_KEYS_FILE), &config.mesh_key, config.mesh_key_next.as_ref())
            .with_earlier(standalone_key::load(dir.path()).ok());
        // The components share ownership of the directory, so it stays locked until the last task has ended.
        let dir = Arc::new(dir);
        let fatal = FatalSignal::new(Arc::clone(&dir));
        Self {
            usability: Arc::new(UsabilityBoard::new(own.id())),
            levels: Arc::default(),
            reports: Reports::default(),
            incarnations: Incarnations::new(own.id(), own.incarnation(), consensus.clone(), fatal.clone()),
            joining: Joining::default(),
            sightings: Sightings::default(),
            dir: Arc::clone(&dir),
            formation: Formation::default(),
            membership: Membership::new(config.settle_time),
            changes: ChangeLock::default(),
            policy_upload: tokio::sync::Mutex::default(),
            fences: Fences::default(),
            key_spaces: KeySpaceRequests::default(),
            records: RecordStore::new(consensus.machine().subscribe(), keyring),
            rotation: KeyRotation::new(MeshKeys::new(config.mesh_key.clone(), config.mesh_key_next.clone()), dir),
            fatal,
            own,
            clock: SharedClock(Arc::clone(&deps.clock)),
            ticker: Ticker::new(),
            consensus,
            directory,
            peers,
            view,
            owner_log,
        }
    }

    /// The fleet ID in the applied Raft state. Empty if this node is in no fleet.
    pub(crate) fn fleet_id(&self) -> String {
        self.consensus.machine().read(|state| state.fleet.fleet_id.clone())
    }

    pub(crate) fn introduction(&self) -> v1::Introduction {
        let introduction = self.own.introduction(&self.clock.0, self.fleet_id());
        let state = self.records.state();
        let has_settings = splits::has_settings(&state);
        let members = state.nodes.len() + state.evicted.len();
        v1::Introduction {
            record: Some(self.directory.own_record()),
            generation: self.consensus.history().id().0,
            // An empty fleet has 0 members, so that it never outranks another.
            members: if has_settings || members > 1 { members as u64 } else { 0 },
            has_settings: Some(has_settings),
            join_closed: Some(state.join_closed),
            ..introduction
        }
    }

    pub(crate) fn now_us(&self) -> u64 {
        micros((self.clock.0)())
    }

    /// The wall clock, corrected if most peers disagree with it.
    fn fleet_time_us(&self) -> u64 {
        self.view.clock().corrected(self.now_us())
    }

    /// The name of a node as it appears in messages to operators.
    pub(crate) fn name_of(&self, node: NodeId) -> String {
        self.directory.nodes().get(node).map_or_else(|| format!("node {node}"), |entry| format!("node `{}`", entry.record.name))
    }

    /// Several nodes, in the order of their names.
    pub(crate) fn names_of(&self, nodes: &[NodeId]) -> String {
        let mut names: Vec<String> = nodes.iter().map(|node| self.name_of(*node)).collect();
        names.sort();
        names.join(", ")
    }

    pub(crate) fn client(&self, node: NodeId) -> Result<FleetClient<PeerChannel>, Status> {
        self.client_over(node, ChannelUse::Fleet)
    }

    fn client_over(&self, node: NodeId, channel: ChannelUse) -> Result<FleetClient<PeerChannel>, Status> {
        let channel = self.peers.channel(node, channel).map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(fleet_client(channel))
    }

    /// Whether this node may work with a peer that presents `fleet_id`: the IDs match, or one of the two nodes is in no
    /// fleet.
    pub(crate) fn is_compatible_fleet(&self, fleet_id: &str) -> bool {
        let ours = self.fleet_id();
        ours.is_empty() || fleet_id.is_empty() || ours == fleet_id
    }
}

/// The current time on tokio's clock, which tests can pause.
pub(crate) fn now() -> std::time::Instant {
    tokio::time::Instant::now().into_std()
}

/// A client with the limits of node-to-node calls.
pub(crate) fn fleet_client(channel: PeerChannel) -> FleetClient<PeerChannel> {
    FleetClient::new(channel).max_decoding_message_size(MESSAGE_SIZE_MAX).max_encoding_message_size(REQUEST_LEN_MAX)
}

fn peer_client(channel: PeerChannel) -> PeerClient<PeerChannel> {
    PeerClient::new(channel).max_decoding_message_size(MESSAGE_SIZE_MAX)
}

/// Awaits a peer's answer for a bounded time.
pub(crate) async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, Status> {
    match tokio::time::timeout(limit, call).await {
        Ok(answer) => answer.map(tonic::Response::into_inner),
        Err(_) => Err(Status::deadline_exceeded("the node did not answer in time")),
    }
}

#[cfg(test)]
mod tests;
