//! Introduces this node to its peers and requests admission to the fleet. The task runs for the lifetime of the node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use causeway_proto::id::NodeId;
use causeway_rpc::oldest_release::TooOld;
use causeway_rpc::v1;
use futures::StreamExt;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};

use super::encounter::Standing;
use super::{CALL_TIMEOUT, Fleet, clocks, fleet_client, now, within};
use crate::base::config::WallClock;
use crate::base::discovery::{Discovery, NodeEntry, NodeSet};
use crate::base::peers::{ChannelUse, PeerChannels};
use crate::base::reports::{Contact, DialError};
use crate::fleet::directory::Directory;
use crate::fleet::error::StartError;
use crate::fleet::verdict::Reach;
use crate::watch::micros;

/// How long joining must fail before the reason is logged. Seeds that were merely starting have answered by then.
const LOG_AFTER: Duration = Duration::from_secs(10);
/// Interval between rounds until the fleet has this node's current record.
const ROUND_SEARCHING: Duration = Duration::from_millis(250);
/// With more unadmitted nodes than this, the pause between rounds grows, because each answer to an introduction lists all nodes.
const ROUND_NODES: usize = 8;
/// Interval between rounds once the fleet has this node's current record.
const ROUND_SETTLED: Duration = Duration::from_secs(5);
/// Maximum number of concurrent introductions.
pub(super) const INTRODUCTIONS_MAX: usize = 16;

/// The outcome of the last round of [`meet_and_join`].
#[derive(Debug, Default)]
pub(crate) struct Joining {
    problem: Mutex<Option<String>>,
    /// The seeds that did not answer, and why.
    failed_seeds: Mutex<BTreeMap<String, DialError>>,
    /// During a rejoin: the mesh addresses of the side of the split to join, and the node that answered at each.
    sponsors: Mutex<BTreeMap<String, Option<NodeId>>>,
}

impl Joining {
    /// Why this node cannot join or update its record, for operators.
    pub(crate) fn problem(&self) -> Option<String> {
        self.problem.lock().clone()
    }

    /// Restricts admission requests to these mesh addresses until the node is in a fleet. An empty list lifts the restriction.
    pub(crate) fn restrict_to(&self, addresses: Vec<String>) {
        *self.sponsors.lock() = addresses.into_iter().map(|address| (address, None)).collect();
    }

    pub(super) fn is_restricted(&self) -> bool {
        !self.sponsors.lock().is_empty()
    }

    fn may_ask(&self, node: NodeId) -> bool {
        !self.is_restricted() || self.sponsors.lock().values().any(|sponsor| *sponsor == Some(node))
    }
}

/// A peer's answer to an introduction.
pub(crate) struct Met {
    pub(crate) answer: v1::DescribeResponse,
    /// The peer's wall clock minus this node's, corrected by half the round trip.
    pub(crate) clock_offset_us: i64,
}

/// Introduces this node over `channel` and checks the shape of the answer.
pub(super) async fn introduce(
    channel: crate::base::peers::PeerChannel,
    ourselves: v1::Introduction,
    clock: &WallClock,
) -> Result<Met, Status> {
    let sent_us = micros(clock());
    let request = v1::DescribeRequest { caller: Some(ourselves) };
    let answer = within(CALL_TIMEOUT, fleet_client(channel).describe(request)).await?;
    let received_us = micros(clock());
    let clock_offset_us = clocks::offset_us(sent_us, answer.node.as_ref().map_or(0, |node| node.clock_us), received_us);
    Ok(Met { answer, clock_offset_us })
}

/// Adds the nodes that an answer lists to the directory.
pub(super) fn remember(directory: &Directory, answer: &v1::DescribeResponse) {
    // All of these records are unverified, because the channel to a seed does not identify the node that answered. A changed
    // record is accepted only when its own node calls.
    let itself = answer.node.as_ref().and_then(|node| node.record.clone());
    for record in itself.into_iter().chain(answer.nodes.iter().cloned()) {
        if let Err(reason) = directory.introduce(record, false, now()) {
            tracing::debug!(reason, "ignoring an invalid node record from a peer");
        }
    }
}

pub(super) async fn describe_all(fleet: &Fleet, nodes: &NodeSet) -> BTreeMap<NodeId, v1::DescribeResponse> {
    let ask = |node: &NodeEntry| {
        let id = node.id();
        async move {
            let mut client = fleet.client(id).ok()?;
            let request = v1::DescribeRequest { caller: Some(fleet.introduction()) };
            Some((id, within(CALL_TIMEOUT, client.describe(request)).await.ok()?))
        }
    };
    futures::future::join_all(nodes.others().map(ask)).await.into_iter().flatten().collect()
}

/// Checks the releases that the answering nodes report for themselves.
pub(super) fn check_releases<'a>(answers: impl Iterator<Item = &'a v1::DescribeResponse>) -> Result<(), TooOld> {
    answers.filter_map(|answer| answer.node.as_ref()?.record.as_ref()).try_for_each(v1::NodeRecord::check_release)
}

/// Repeatedly introduces this node to the seeds and to the nodes that they name, and requests admission, until `cancel`
/// fires.
pub(crate) async fn meet_and_join(fleet: Arc<Fleet>, mut sources: Vec<Box<dyn Discovery>>, cancel: CancellationToken) {
    let work = async {
        let mut nodes = fleet.directory.subscribe();
        let mut obstacles = Obstacles::default();
        loop {
            let settled = fleet.is_settled();
            if !fleet.fleet_id().is_empty() {
                fleet.joining.restrict_to(Vec::new());
            }
            fleet.directory.forget_silent(now());
            let stranger = fleet.meet(&mut sources, settled).await;
            let problem = if settled { None } else { fleet.join().await };
            let stranger = stranger.map(|error| error.to_string());
            obstacles.note(&stranger.clone().map_or_else(|| fleet.seed_failures(), |stranger| vec![stranger]), now());
            *fleet.joining.problem.lock() = problem.or(stranger);
            let searching = searching_pause(nodes.borrow_and_update().iter().filter(|node| !node.admitted).count());
            // A newly discovered node triggers the next round early.
            tokio::select! {
                () = tokio::time::sleep(if fleet.is_settled() { ROUND_SETTLED } else { searching }) => {}
                _ = nodes.changed() => tokio::time::sleep(searching).await,
            }
        }
    };
    cancel.run_until_cancelled(work).await;
}

/// The pause between rounds. Like the cost of a round, it grows with the square of the number of nodes that are not
/// admitted yet.
fn searching_pause(nodes: usize) -> Duration {
    let factor = u32::try_from(nodes.div_ceil(ROUND_NODES).pow(2)).unwrap_or(u32::MAX);
    ROUND_SEARCHING.saturating_mul(factor).clamp(ROUND_SEARCHING, ROUND_SETTLED)
}

impl Fleet {
    /// Whether the fleet has stored this node's current record. State from a discarded log does not count, because the new log
    /// may never have contained the record.
    fn is_settled(&self) -> bool {
        self.is_own_record_stored() == Some(true) && !self.consensus.is_rebuilding()
    }

    /// Whether the fleet's record of this node is current; `None` if it has none.
    pub(crate) fn is_own_record_stored(&self) -> Option<bool> {
        let own = self.directory.own_record();
        self.consensus.machine().read(|state| state.fleet.nodes.get(&self.own.id()).map(|stored| *stored == own))
    }

    /// Runs one round of introductions: to seeds at which no known node listens, and to nodes that are known but not
    /// admitted.
    ///
    /// Returns an error if no node answered and a seed has a different mesh key.
    async fn meet(&self, sources: &mut [Box<dyn Discovery>], settled: bool) -> Option<StartError> {
        let (nodes, is_in_fleet) = (self.directory.nodes(), !self.fleet_id().is_empty());
        // Keep dialling a seed whose address belongs to an unreachable member: an unknown node may have taken over that address.
        let holders = nodes.iter().filter(|node| !is_in_fleet || self.dial_failure(node.id()).is_none());
        let known: BTreeSet<&str> = holders.map(|node| node.record.mesh_addr.as_str()).collect();
        let seeds = sources.iter_mut().flat_map(|source| source.seeds()).filter(|seed| !known.contains(seed.as_str()));
        let is_replaced = |node: &&NodeEntry| matches!(self.dial_failure(node.id()), Some((DialError::WrongNode { .. }, _)));
        let taken_over = nodes.others().filter(is_replaced).map(|node| node.record.mesh_addr.clone());
        let mut seeds: BTreeSet<String> = seeds.chain(taken_over.filter(|addr| !known.contains(addr.as_str()))).collect();
        seeds.extend(self.joining.sponsors.lock().keys().cloned());
        let strangers = seeds.into_iter().map(|seed| (DialTarget::Seed(seed.clone()), self.peers.seed_channel(&seed)));
        // A voter that a recovery removed must keep introducing itself to all nodes, because the recovered side lists it only
        // while it does.
        let meets_all = !settled || self.consensus.given_up_by().is_some();
        // A member that answers but has no report may have moved to another fleet, whose reports are discarded.
        let may_have_moved =
            |id| matches!(self.reports.contact(id), Some(Contact::Answered { .. })) && self.report_of(id).is_none();
        // A member that does not follow the log learns this node's new address only from an introduction.
        let cannot_dial_us = |id| {
            self.report_of(id)
                .is_some_and(|known| known.condition.failures.iter().any(|failure| failure.node_id == self.own.id().0))
        };
        let is_due = |node: &&NodeEntry| meets_all || !node.admitted || may_have_moved(node.id()) || cannot_dial_us(node.id());
        let ids = nodes.others().filter(is_due).map(NodeEntry::id);
        let acquaintances = ids.filter_map(|id| Some((DialTarget::Node(id), self.peers.channel(id, ChannelUse::Fleet).ok()?)));
        let channels: Vec<_> = strangers.chain(acquaintances).collect();
        let met = futures::stream::iter(channels).map(async |(target, channel)| {
            match (introduce(channel, self.introduction(), &self.clock.0).await, target) {
                (Ok(met), target) => Ok((target, met)),
                (Err(status), DialTarget::Seed(seed)) => Err(Some((self.peers.diagnose(&seed, None, &status).await, seed))),
                (Err(_), _) => Err(None),
            }
        });
        let mut met = met.buffer_unordered(INTRODUCTIONS_MAX);
        let (mut answered, mut failed) = (false, BTreeMap::new());
        while let Some(met) = met.next().await {
            match met {
                Ok((target, met)) => {
                    answered = true;
                    self.met(&target, met);
                }
                Err(failure) => failed.extend(failure.map(|(error, seed)| (seed, error))),
            }
        }
        failed.iter().for_each(|(seed, error)| self.sight_refusal(seed, error));
        if settled {
            self.forget_departed();
        }
        let stranger = failed.values().find_map(|error| wrong_mesh_key(&self.peers, error)).filter(|_| !answered && !settled);
        *self.joining.failed_seeds.lock() = failed;
        stranger
    }

    /// Forgets unreachable non-members that are not expected back: another node has their address, or a recovery removed them.
    fn forget_departed(&self) {
        for node in self
            .directory
            .nodes()
            .others()
            .filter(|node| !node.admitted && self.reach(node.id()) == Reach::Down)
            .map(NodeEntry::id)
        {
            let Some((error, _)) = self.dial_failure(node) else { continue };
            if matches!(error, DialError::WrongNode { .. }) || self.standing_of(node) == Standing::GivenUp {
                self.directory.forget(node);
            }
        }
    }

    /// Each seed that does not answer while this node is in no fleet, and why.
    pub(crate) fn seed_failures(&self) -> Vec<String> {
        let describe = |(seed, error)| {
            format!("the seed {seed} is unreachable ({error}): check that a node runs there, and that its mesh port is open")
        };
        if self.fleet_id().is_empty() { self.joining.failed_seeds.lock().iter().map(describe).collect() } else { Vec::new() }
    }

    fn met(&self, target: &DialTarget, Met { answer, .. }: Met) {
        let record = answer.node.as_ref().and_then(|node| node.record.as_ref());
        if record.is_some_and(|record| record.node_id == self.own.id().0) {
            return;
        }
        if !answer.node.as_ref().is_some_and(|theirs| self.sight(theirs)) {
            return;
        }
        if let (DialTarget::Seed(seed), Some(record)) = (target, record) {
            let id = NodeId(record.node_id);
            self.sightings.record(seed, None, now());
            if answer.fleet_id.is_empty() {
                // There is nothing to rejoin at this address any more.
                self.joining.sponsors.lock().remove(seed);
            }
            self.joining.sponsors.lock().entry(seed.clone()).and_modify(|sponsor| *sponsor = Some(id));
            // Add a voter that a recovery removed to the node set, so that it learns of the recovery from this node's reports
            // even if it cannot dial this node.
            if self.standing_of(id) == Standing::GivenUp {
                self.directory.introduce(record.clone(), true, now()).ok();
            }
        }
        if let Some(id) = target.proven() {
            self.directory.heard(id, now());
        }
        remember(&self.directory, &answer);
    }

    /// Requests admission, or an update of this node's record. Returns the reason if that fails.
    async fn join(&self) -> Option<String> {
        let ask = match self.consensus.leader() {
            Some(leader) if leader == self.own.id() => return self.admit_self().await,
            Some(leader) => Some(leader),
            None => None,
        };
        let nodes = self.directory.nodes();
        // A record in the directory may be stale, so only a member's own answer counts.
        if self.fleet_id().is_empty() && nodes.others().any(|node| node.record.check_release().is_err()) {
            let answers = describe_all(self, &nodes).await;
            if let Err(too_old) = check_releases(answers.values().filter(|answer| !answer.fleet_id.is_empty())) {
                return Some(format!("this node does not join the fleet: {too_old}"));
            }
        }
        let mut candidates: Vec<NodeId> = ask.into_iter().chain(nodes.others().map(NodeEntry::id)).collect();
        candidates.retain(|node| self.joining.may_ask(*node));
        // Ask reachable nodes first, because each node that is down costs a timeout. The sort is stable, so a reachable leader
        // stays first.
        candidates.sort_by_cached_key(|node| self.reach(*node) < Reach::Indirect);
        let mut asked = BTreeSet::new();
        let (mut problem, mut refused) = (None, false);
        // If the fleet has no leader, it is not worth reporting that other nodes do not answer.
        let (mut leader_named, mut no_leader) = (ask.is_some(), false);
        while let Some(node) = (!candidates.is_empty()).then(|| candidates.remove(0)) {
            if !asked.insert(node) {
                continue;
            }
            match self.ask_to_join(node).await {
                Ok(Asked::Admitted) => return None,
                Ok(Asked::Elsewhere(leader)) => {
                    leader_named = true;
                    candidates.insert(0, leader);
                }
                Ok(Asked::Refused(reason)) => return Some(format!("the fleet does not admit this node: {reason}")),
                Ok(Asked::NoLeader) => no_leader = true,
                Err(status) if status.code() == Code::FailedPrecondition => {
                    problem = Some(format!("the fleet does not admit this node: {}", status.message()));
                    refused = true;
                }
                Err(status) if !refused => {
                    problem = Some(format!("{} does not answer: {}", self.name_of(node), status.message()))
                }
                Err(_) => {}
            }
        }
        problem.filter(|_| refused || leader_named || !no_leader)
    }

    async fn admit_self(&self) -> Option<String> {
        use crate::raft::types::Reply;
        if self.fleet_id().is_empty() {
            return None;
        }
        let put = v1::PutNode { record: Some(self.directory.own_record()) };
        match self.propose(v1::raft_command::Command::PutNode(put)).await {
            Ok(Reply::Refused(reason)) => Some(format!("the fleet does not admit this node: {reason}")),
            Ok(_) => None,
            Err(error) => Some(error.to_string()),
        }
    }

    async fn ask_to_join(&self, node: NodeId) -> Result<Asked, Status> {
        use v1::join_response::Outcome;
        let mut client = self.client(node)?;
        let request = v1::JoinRequest { caller: Some(self.introduction()) };
        Ok(match within(super::PROPOSE_TIMEOUT, client.join(request)).await?.outcome {
            Some(Outcome::Admitted(admitted)) => {
                self.incarnations.stop_if_superseded(node, admitted.caller_seen.as_ref(), false);
                Asked::Admitted
            }
            Some(Outcome::Leader(record)) => {
                let leader = self.directory.introduce(record, false, now()).map_err(Status::internal)?;
                if leader == self.own.id() { Asked::NoLeader } else { Asked::Elsewhere(leader) }
            }
            Some(Outcome::Refused(reason)) => Asked::Refused(reason),
            None => Asked::NoLeader,
        })
    }
}

/// The target of an introduction.
enum DialTarget {
    /// Any node that answers at this seed address.
    Seed(String),
    /// This specific node. The connection fails if another one answers.
    Node(NodeId),
}

impl DialTarget {
    const fn proven(&self) -> Option<NodeId> {
        match self {
            Self::Seed(_) => None,
            Self::Node(node) => Some(*node),
        }
    }
}

/// Logs each obstacle to joining once, after it has lasted for [`LOG_AFTER`].
#[derive(Debug, Default)]
struct Obstacles(BTreeMap<String, (Instant, bool)>);

impl Obstacles {
    fn note(&mut self, present: &[String], now: Instant) {
        self.0.retain(|obstacle, _| present.contains(obstacle));
        for reason in present {
            let (since, logged) = self.0.entry(reason.clone()).or_insert((now, false));
            if now.saturating_duration_since(*since) >= LOG_AFTER && !std::mem::replace(logged, true) {
                tracing::warn!(reason, "this node cannot join a fleet");
            }
        }
    }
}

enum Asked {
    Admitted,
    Elsewhere(NodeId),
    Refused(String),
    NoLeader,
}

/// Converts a failure to dial a seed into the "wrong mesh key" startup error, if a key mismatch was the cause.
pub(super) fn wrong_mesh_key(peers: &PeerChannels, error: &DialError) -> Option<StartError> {
    let DialError::MeshKey(theirs) = error else { return None };
    let theirs = theirs.clone().unwrap_or_else(|| "unknown, it refuses our certificate".to_owned());
    Some(StartError::WrongMeshKey { ours: peers.fingerprint(), theirs })
}
