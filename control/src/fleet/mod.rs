//! A node among nodes: introductions, joining, heartbeats, proposals, forming a fleet. [`Fleet`] is what the tasks and the service
//! share.

mod bootstrap;
pub(crate) mod change;
mod checked;
mod clocks;
pub(crate) mod conflicts;
mod first_contact;
mod gossip;
mod health;
mod heartbeat;
mod join;
mod key_spaces;
mod leadership;
mod leases;
mod membership;
mod mesh_keys;
mod orders;
mod peer_service;
mod proposer;
mod recovery;
mod relay;
mod secrets;
mod service;
mod tunnels;
mod votes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use causeway_proto::id::{BootId, Epoch, NodeId};
use causeway_rpc::convert;
use causeway_rpc::wire::peer::peer_client::PeerClient;
use causeway_rpc::wire::v1;
use causeway_rpc::wire::v1::fleet_client::FleetClient;
use parking_lot::Mutex;
use tokio::sync::watch;
use tonic::Status;

pub(crate) use bootstrap::{choose_voters, init_cluster, keep_standalone_formed};
pub(crate) use first_contact::Starting;
pub(crate) use gossip::exchange_reports;
pub(crate) use heartbeat::{drive_fences, send_heartbeats};
pub(crate) use join::meet_and_join;
pub(crate) use key_spaces::allow_all_spaces;
pub(crate) use leadership::{HANDOVER_TIMEOUT, keep_leader_connected};
pub(crate) use leases::keep_leases;
pub(crate) use membership::{keep_members, majority_without};
pub use mesh_keys::MeshKeys;
pub(crate) use mesh_keys::change_mesh_keys;
pub(crate) use peer_service::PeerService;
pub(crate) use proposer::propose_own_log;
pub use secrets::{Secret, Secrets};
pub(crate) use secrets::{TX3, keep_secrets_readable};
pub(crate) use service::FleetService;
pub use tunnels::{TunnelSettings, TunnelWatch};

use crate::config::{Config, Deps, Tracing, WallClock};
use crate::data_dir::{DataDir, SEALING_KEYS_FILE};
use crate::discovery::Directory;
use crate::error::Fatal;
use crate::identity::{Keyring, PeerIdentity};
use crate::level::{HeardLevels, LEVEL_KNOWN};
use crate::peers::{ChannelUse, MESSAGE_SIZE_MAX, PeerChannel, PeerChannels};
use crate::presence::{FenceMonitor, OWNERS_MAX, OwnerLog, PresenceView};
use crate::raft::Consensus;
use crate::reports::{DialError, Reports};
use crate::ticker::Ticker;
use crate::usability::UsabilityBoard;
use crate::watch::{OpsBucket, micros};

/// One question to a peer takes at most this.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// A proposal at the leader takes at most this, a quorum round trip included.
pub(crate) const PROPOSE_TIMEOUT: Duration = Duration::from_secs(6);

/// A node that proposes faster than it may is slowed down by so much at most, then refused.
const PROPOSAL_WAIT_MAX: Duration = Duration::from_secs(4);

/// What this process says of itself.
#[derive(Debug, Clone)]
pub(crate) struct Own {
    pub(crate) identity: PeerIdentity,
    /// As at the start; the directory has what it says now.
    pub(crate) record: v1::NodeRecord,
    pub(crate) epoch: Epoch,
    pub(crate) boot_id: BootId,
}

impl Own {
    pub(crate) const fn id(&self) -> NodeId {
        self.identity.node_id
    }

    pub(crate) fn introduction(&self, clock: &WallClock, fleet_id: String) -> v1::Introduction {
        v1::Introduction {
            fleet_id,
            record: Some(self.record.clone()),
            epoch: self.epoch.0,
            boot_id: self.boot_id.0.to_vec().into(),
            clock_us: micros(clock()),
            feature_level: LEVEL_KNOWN,
        }
    }
}

/// A process of a node: its epoch, and which process that is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Incarnation {
    pub(crate) epoch: Epoch,
    pub(crate) boot_id: BootId,
}

impl Incarnation {
    /// Reads an epoch and boot id of a message.
    pub(crate) fn from_message(epoch: u64, boot_id: &[u8]) -> Result<Self, Status> {
        if epoch == 0 {
            return Err(Status::invalid_argument("field epoch: starts with 1"));
        }
        Ok(Self { epoch: Epoch(epoch), boot_id: convert::boot_id("boot_id", boot_id)? })
    }

    fn to_message(self) -> v1::EpochSeen {
        let boot_id = if self.epoch == Epoch(0) { bytes::Bytes::new() } else { self.boot_id.0.to_vec().into() };
        v1::EpochSeen { epoch: self.epoch.0, boot_id }
    }
}

/// What the control plane's tasks and services share.
#[derive(Debug)]
pub(crate) struct Fleet {
    pub(crate) own: Own,
    pub(crate) clock: SharedClock,
    pub(crate) ticker: Ticker,
    pub(crate) tracing: Tracing,
    pub(crate) consensus: Consensus,
    pub(crate) directory: Arc<Directory>,
    pub(crate) peers: PeerChannels,
    pub(crate) view: Arc<PresenceView>,
    pub(crate) usability: Arc<UsabilityBoard>,
    pub(crate) owner_log: OwnerLog,
    pub(crate) mesh_keys: MeshKeys,
    keyring: Keyring,
    reports: Reports,
    /// This node's latest probes of others, for its report.
    pub(crate) probes: Mutex<Vec<causeway_rpc::wire::peer::Probe>>,
    /// The highest epoch that each node has shown, and by which process first.
    seen: Mutex<BTreeMap<NodeId, Incarnation>>,
    fences: Mutex<FenceMonitor>,
    fatal: watch::Sender<Option<Fatal>>,
    /// What the nodes heard here know.
    pub(crate) levels: Arc<HeardLevels>,
    /// Nodes that took this one for the leader, and have a door that waits for [`Feature::KeySpaces`](crate::Feature::KeySpaces).
    all_spaces_wanted: Mutex<BTreeSet<NodeId>>,
    /// Held while this node forms a fleet, so that two operators cannot interleave.
    forming: tokio::sync::Mutex<()>,
    /// Held while a change of the fleet is checked and proposed: the next one is checked against it.
    changing: tokio::sync::Mutex<()>,
    /// Why joining does not get on, for operators.
    join_problem: Mutex<Option<String>>,
    /// The seeds that did not answer in the last round of introductions, and why.
    failed_seeds: Mutex<BTreeMap<String, DialError>>,
    started_at: std::time::Instant,
    /// How far a change of the mesh key is, for operators.
    mesh_key_change: Mutex<Option<String>>,
    /// Held while the voters change, so that an operator's wish and the leader's own changes come one after the other.
    changing_voters: tokio::sync::Mutex<()>,
    /// Which members may be given a vote.
    steadiness: Mutex<votes::Steadiness>,
    /// What each node may still propose.
    proposal_rates: Mutex<BTreeMap<NodeId, OpsBucket>>,
    /// Locked until the last task has ended.
    dir: DataDir,
}

/// A wall clock that can stand in a type with `Debug`.
#[derive(Clone)]
pub(crate) struct SharedClock(pub(crate) WallClock);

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
        Self {
            usability: Arc::new(UsabilityBoard::new(own.id())),
            own,
            clock: SharedClock(Arc::clone(&deps.clock)),
            ticker: Ticker::new(),
            tracing: deps.tracing,
            consensus,
            directory,
            peers,
            view,
            owner_log,
            mesh_keys: MeshKeys::new(config.mesh_key.clone(), config.mesh_key_next.clone()),
            keyring: Keyring::open(dir.path().join(SEALING_KEYS_FILE), &config.mesh_key, config.mesh_key_next.as_ref()),
            reports: Reports::default(),
            probes: Mutex::default(),
            failed_seeds: Mutex::default(),
            started_at: now(),
            seen: Mutex::default(),
            fences: Mutex::default(),
            fatal: watch::Sender::default(),
            levels: Arc::default(),
            all_spaces_wanted: Mutex::default(),
            forming: tokio::sync::Mutex::default(),
            changing: tokio::sync::Mutex::default(),
            join_problem: Mutex::default(),
            mesh_key_change: Mutex::default(),
            changing_voters: tokio::sync::Mutex::default(),
            steadiness: Mutex::new(votes::Steadiness::new(config.settle_time)),
            proposal_rates: Mutex::default(),
            dir,
        }
    }

    pub(crate) fn fatal(&self) -> watch::Receiver<Option<Fatal>> {
        self.fatal.subscribe()
    }

    /// Tells the process to stop; the first reason stands.
    pub(crate) fn fail(&self, reason: Fatal) {
        if reason == Fatal::Evicted {
            self.dir.mark_evicted();
        }
        self.fatal.send_if_modified(|fatal| {
            let first = fatal.is_none();
            if first {
                tracing::error!(%reason, "this node must stop");
                *fatal = Some(reason);
            }
            first
        });
    }

    /// The fleet's id as far as Raft has it; empty if this node is in none.
    pub(crate) fn fleet_id(&self) -> String {
        self.consensus.machine().read(|state| state.fleet.fleet_id.clone())
    }

    pub(crate) fn introduction(&self) -> v1::Introduction {
        let introduction = self.own.introduction(&self.clock.0, self.fleet_id());
        v1::Introduction { record: Some(self.directory.own_record()), ..introduction }
    }

    pub(crate) fn now_us(&self) -> u64 {
        micros((self.clock.0)())
    }

    /// The wall clock, corrected if most peers disagree with it.
    fn fleet_time_us(&self) -> u64 {
        self.view.clock().corrected(self.now_us())
    }

    pub(crate) fn join_problem(&self) -> Option<String> {
        self.join_problem.lock().clone()
    }

    pub(crate) fn mesh_key_change(&self) -> Option<String> {
        self.mesh_key_change.lock().clone()
    }

    /// A node as messages to operators call it.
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
        let channel = self.peers.channel(node, ChannelUse::Fleet).map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(fleet_client(channel))
    }

    /// Takes note of a process of a node; answers with the highest known of that node before.
    pub(crate) fn saw(&self, node: NodeId, process: Incarnation) -> Incarnation {
        let applied = self.consensus.machine().read(|state| {
            state.table.owner(node).map(|owner| Incarnation { epoch: owner.epoch, boot_id: owner.boot_id }).unwrap_or_default()
        });
        let mut seen = self.seen.lock();
        if seen.len() >= OWNERS_MAX && !seen.contains_key(&node) {
            return applied;
        }
        let known = seen.entry(node).or_default();
        if applied.epoch > known.epoch {
            *known = applied;
        }
        let before = *known;
        if process.epoch > known.epoch {
            *known = process;
        }
        before
    }

    /// Takes note of a process of a node; whether it is the newest one seen of that node.
    pub(crate) fn is_newest(&self, node: NodeId, process: Incarnation) -> bool {
        let before = self.saw(node, process);
        process.epoch > before.epoch || process == before
    }

    /// How long a proposal of so many operations must wait, so that no node fills the log; `None`: longer than it is worth.
    fn proposal_wait(&self, node: NodeId, ops: usize) -> Option<Duration> {
        let now = tokio::time::Instant::now();
        let mut rates = self.proposal_rates.lock();
        let wait = rates.entry(node).or_insert_with(|| OpsBucket::new(now)).take(ops, now).unwrap_or_default();
        (wait <= PROPOSAL_WAIT_MAX).then_some(wait)
    }

    /// Whether a peer that says it is of `fleet_id` may be dealt with; nodes that are in no fleet may.
    pub(crate) fn is_of_ours(&self, fleet_id: &str) -> bool {
        let ours = self.fleet_id();
        ours.is_empty() || fleet_id.is_empty() || ours == fleet_id
    }

    /// The highest epoch seen of a node by any way; 0 if none.
    pub(crate) fn epoch_of(&self, node: NodeId) -> Epoch {
        if node == self.own.id() {
            return self.own.epoch;
        }
        let applied = self.consensus.machine().read(|state| state.table.owner(node).map(|owner| owner.epoch)).unwrap_or_default();
        self.seen.lock().get(&node).map_or(applied, |seen| seen.epoch.max(applied))
    }

    /// `from` told what it has seen of this very node: a higher epoch, or ours by another process, means a copied data directory.
    ///
    /// Believed of this node's own Raft and of the elected leader, if it is a voter: any other peer's word must not end a process. A node
    /// that is `cut_off` (nobody it knows as leader answers as one, perhaps because a copy took its place in Raft) believes any voter.
    pub(crate) fn heard_of_ourselves(&self, from: NodeId, seen: Option<&v1::EpochSeen>, cut_off: bool) {
        let Some(theirs) = self.superseding(seen) else { return };
        let group = self.consensus.group();
        let may_lead = group.voters.contains(&from) && (cut_off || group.leader == Some(from));
        if from != self.own.id() && !may_lead {
            tracing::debug!(%from, epoch = %theirs, "ignoring a report of another process with this identity, because it is not from the leader");
            return;
        }
        self.fail(Fatal::OwnEpochSuperseded { ours: self.own.epoch, theirs });
    }

    /// The epoch of another process under this identity that is ours or higher, if that is what was seen.
    fn superseding(&self, seen: Option<&v1::EpochSeen>) -> Option<Epoch> {
        let seen = seen.filter(|seen| seen.epoch >= self.own.epoch.0)?;
        let other = seen.epoch > self.own.epoch.0 || seen.boot_id.as_ref() != self.own.boot_id.0.as_slice();
        other.then_some(Epoch(seen.epoch))
    }
}

/// Runtime time, so that paused time holds for it too.
fn now() -> std::time::Instant {
    tokio::time::Instant::now().into_std()
}

/// A client with the limits of node-to-node calls.
pub(crate) fn fleet_client(channel: PeerChannel) -> FleetClient<PeerChannel> {
    FleetClient::new(channel).max_decoding_message_size(MESSAGE_SIZE_MAX).max_encoding_message_size(MESSAGE_SIZE_MAX)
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
