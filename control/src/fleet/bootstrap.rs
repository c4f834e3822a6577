//! Forms a fleet on an explicit command. Only one fleet results, however often and on whichever nodes the command is run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use causeway_proto::id::{NodeId, RegionId};
use causeway_rpc::v1;
use causeway_rpc::v1::change_request::Change;
use data_encoding::HEXLOWER;
use futures::future::BoxFuture;
use rand::RngCore;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::join::{check_releases, describe_all, remember};
use super::votes::{VOTERS_MAX, count_for};
use super::{CALL_TIMEOUT, Fleet, conflicts, within};
use crate::base::discovery::{NodeEntry, NodeSet};
use crate::base::level::{LEVEL_FIRST, LEVEL_KNOWN, level_told};
use crate::fleet::error::AdminError;
use crate::fleet::records::tokens::is_join_token;
use crate::fleet::verdict::Reach;
use crate::raft::fleet_state::FleetState;
use crate::raft::state_machine::FleetView;
use crate::raft::types::Command;
use crate::raft::{Consensus, Happenings, NotDone};

/// Time limit for forming a fleet. It covers an election and a commit over the slowest network paths.
const FORM_TIMEOUT: Duration = Duration::from_secs(15);
/// The longest wait for nodes that a caller of `init_cluster` may request.
const WAIT_MAX: Duration = Duration::from_secs(600);
/// Maximum number of rounds in which all known nodes are asked for further nodes.
const DESCRIBE_ROUNDS_MAX: usize = 5;
const DESCRIBE_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Locked while this node forms a fleet, so that the requests of two operators cannot interleave.
#[derive(Debug, Default)]
pub(super) struct Formation(tokio::sync::Mutex<()>);

/// The events that wake a proposal which found no leader: changes of the Raft group and of the applied state.
struct LeaderEvents {
    group: Happenings,
    decided: watch::Receiver<Arc<FleetView>>,
}

impl LeaderEvents {
    /// Subscribes to future events.
    fn of(consensus: &Consensus) -> Self {
        Self { group: consensus.happenings(), decided: consensus.machine().subscribe() }
    }

    /// Waits for an event that is newer than the last call, or until `deadline`.
    async fn wait(&mut self, deadline: Instant) {
        tokio::select! {
            () = self.group.next() => {}
            // This cannot fail, because the state machine outlives the `Fleet`.
            _ = self.decided.changed() => {}
            () = sleep_until(deadline) => {}
        }
    }
}

impl Fleet {
    /// Makes this node the first member of a fleet and commits the fleet ID. If a fleet exists already, only reports it.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for a request that names no voters or not this node; `UNAVAILABLE` if no leader is elected in time.
    #[inline(never)]
    pub(crate) fn form(&self, request: v1::FormRequest) -> BoxFuture<'_, Result<v1::FormResponse, Status>> {
        Box::pin(async move {
            let _alone = self.formation.0.lock().await;
            let voters: BTreeSet<NodeId> = request.voters.iter().copied().map(NodeId).collect();
            let level = request.feature_level.unwrap_or(LEVEL_FIRST);
            let mut already = !self.fleet_id().is_empty();
            if !already && self.joining.is_restricted() {
                return Err(Status::unavailable("it is rejoining an existing fleet: restart it to form a new one"));
            }
            if !already && self.consensus.is_pristine().await {
                if !voters.contains(&self.own.id()) || voters.len() > VOTERS_MAX || request.fleet_id.is_empty() {
                    return Err(Status::invalid_argument(
                        "invalid request: expected a fleet id and 1 to 5 voters, this node among them",
                    ));
                }
                tracing::info!(fleet_id = request.fleet_id, ?voters, "forming a fleet");
                self.consensus.initialize(&voters).await.map_err(|error| Status::unavailable(error.to_string()))?;
            }
            let deadline = Instant::now() + FORM_TIMEOUT;
            let mut events = LeaderEvents::of(&self.consensus);
            loop {
                let fleet_id = self.fleet_id();
                if !fleet_id.is_empty() {
                    already |= fleet_id != request.fleet_id;
                    return Ok(v1::FormResponse { fleet_id, already, voters: self.voters(), ask: 0 });
                }
                match self.consensus.leader() {
                    Some(leader) if leader == self.own.id() => self.state_fleet(&request, level.min(LEVEL_KNOWN)).await?,
                    Some(leader) => return Ok(v1::FormResponse { ask: leader.0, ..Default::default() }),
                    None => {}
                }
                if Instant::now() >= deadline {
                    return Err(Status::unavailable("no leader was elected in time: are all voters running and reachable?"));
                }
                events.wait(deadline).await;
            }
        })
    }

    async fn state_fleet(&self, request: &v1::FormRequest, feature_level: u32) -> Result<(), Status> {
        let form = v1::FormFleet {
            fleet_id: request.fleet_id.clone(),
            join_closed: request.join_closed,
            operator_ca_der: request.operator_ca_der.clone(),
            nodes: request.nodes.clone(),
        };
        let stated = async {
            // Raise the level first, so that the fleet never exists at a lower level. The node that was asked to form it has
            // checked the founders' levels.
            self.consensus.apply_all_appended().await?;
            if self.fleet_id().is_empty() && self.level() < feature_level {
                self.consensus
                    .propose(Command::new(v1::raft_command::Command::RaiseLevel(v1::RaiseLevel { feature_level })))
                    .await?;
            }
            self.propose(v1::raft_command::Command::FormFleet(form)).await
        };
        match stated.await {
            // A refusal means that another request formed the fleet first. The caller detects that from the fleet ID.
            Ok(_) | Err(NotDone::Forward(_) | NotDone::TimedOut) => Ok(()),
            Err(error @ (NotDone::Stopped(_) | NotDone::NotYet(_))) => Err(Status::unavailable(error.to_string())),
        }
    }

    /// The IDs of the current voters.
    pub(crate) fn voters(&self) -> Vec<u64> {
        self.consensus.group().voters.iter().map(|voter| voter.0).collect()
    }
}

/// Forms a standalone node's fleet of one, unless it is in a fleet already.
pub(crate) async fn keep_standalone_formed(fleet: Arc<Fleet>, cancel: CancellationToken) {
    let request = v1::FormRequest {
        fleet_id: new_fleet_id(),
        join_closed: true,
        nodes: vec![fleet.own.record.clone()],
        voters: vec![fleet.own.id().0],
        feature_level: Some(LEVEL_KNOWN),
        ..Default::default()
    };
    while fleet.fleet_id().is_empty() && !fleet.joining.is_restricted() {
        match cancel.run_until_cancelled(fleet.form(request.clone())).await {
            None | Some(Ok(_)) => return,
            Some(Err(status)) if cancel.is_cancelled() => {
                tracing::debug!(reason = status.message(), "shutting down before the single-node fleet was formed");
                return;
            }
            Some(Err(status)) => tracing::warn!(reason = status.message(), "failed to form the single-node fleet; retrying"),
        }
    }
}

fn new_fleet_id() -> String {
    let mut id = [0; 16];
    rand::rng().fill_bytes(&mut id);
    HEXLOWER.encode(&id)
}

/// Forms a fleet from the nodes that this node knows, or reports the existing fleet.
///
/// # Errors
/// An [`AdminError`] that names what is missing, or [`AdminError::Refused`] if the existing fleet differs from the request.
#[inline(never)]
pub(crate) fn init_cluster(
    fleet: &Fleet,
    request: v1::InitClusterRequest,
) -> BoxFuture<'_, Result<v1::InitClusterResponse, AdminError>> {
    Box::pin(form_or_report(fleet, request))
}

async fn form_or_report(fleet: &Fleet, mut request: v1::InitClusterRequest) -> Result<v1::InitClusterResponse, AdminError> {
    let level = request.feature_level;
    request.join_policy = v1::JoinPolicy::told(request.joining, &request.join_policy);
    let join_closed = match request.join_policy.as_str() {
        "" | "open" => false,
        "closed" => true,
        other => return Err(AdminError::Invalid(format!("join_policy `{other}`: must be `open` or `closed`"))),
    };
    if request.change_voters {
        return change_voters(fleet, &request).await;
    }
    if request.change_access {
        return change_access(fleet, &request).await;
    }
    if !fleet.fleet_id().is_empty() {
        // A fleet that has issued join tokens, or has had other members, is closed on purpose. Only an explicit request opens it.
        let was_shared = fleet.records.tokens().iter().any(is_join_token) || !fleet.records.state().evicted.is_empty();
        let join_closed = join_closed || (request.join_policy.is_empty() && fleet.records.state().join_closed && was_shared);
        let operator_ca_der = request.operator_ca_der.clone();
        grow(fleet, v1::GrowFleet { join_closed, operator_ca_der, ..v1::GrowFleet::default() }).await?;
    }
    if let Some(formed) = already_formed(fleet, &request)? {
        return match level.filter(|level| *level < fleet.level()) {
            Some(level) => Err(AdminError::Refused(format!(
                "the fleet exists already at feature level {}, which cannot be lowered to {level}",
                fleet.level()
            ))),
            None => Ok(formed),
        };
    }
    let wait = Duration::from_millis(request.wait_ms).min(WAIT_MAX);
    let (nodes, seen) = describe_expected(fleet, request.expected_nodes, wait).await?;
    if let Some(formed) = already_formed(fleet, &request)? {
        return Ok(formed);
    }
    check_releases(seen.values()).map_err(|too_old| AdminError::Refused(format!("no fleet is formed: {too_old}")))?;
    if let Some((_, theirs)) = seen.iter().find(|(_, answer)| !answer.fleet_id.is_empty()) {
        return found_formed(fleet, &request, &theirs.fleet_id).await;
    }
    // Refuse to form a fleet while a seed does not answer: it may belong to an existing fleet, which would then be split from the
    // new one.
    if request.expected_nodes == 0
        && request.voters.is_empty()
        && let Some(silent) = fleet.seed_failures().first()
    {
        return Err(AdminError::Refused(format!(
            "no fleet is formed: {silent}. If it is in a fleet, start it instead: a new fleet would be split from it. To form a fleet without it, add --expect {}",
            seen.len() + 1
        )));
    }
    let shared = seen
        .values()
        .map(|answer| level_told(answer.node.as_ref().map_or(0, |node| node.feature_level)))
        .fold(LEVEL_KNOWN, u32::min);
    let level = level.unwrap_or(shared);
    if !(LEVEL_FIRST..=shared).contains(&level) {
        return Err(AdminError::Invalid(format!("invalid feature level {level}: these nodes support {LEVEL_FIRST} to {shared}")));
    }
    let reachable = |node: NodeId| node == fleet.own.id() || seen.contains_key(&node);
    let copied = conflicts::among(nodes.iter().filter(|node| reachable(node.id())).map(|node| &node.record));
    if !copied.is_empty() {
        return Err(AdminError::Refused(format!("no fleet is formed: {}", copied.join("; "))));
    }
    let voters = if request.voters.is_empty() {
        choose_voters(nodes.iter().filter(|node| reachable(node.id())))
    } else {
        named_voters(&nodes, &request.voters, reachable)?
    };
    if voters.is_empty() {
        return Err(AdminError::Unavailable("no reachable node is eligible to vote (`raft.voter_eligible`)".to_owned()));
    }
    if let Some(missing) = voters.iter().find(|voter| !reachable(**voter)) {
        let name = nodes.get(*missing).map_or_else(|| missing.to_string(), |node| node.record.name.clone());
        return Err(AdminError::Unavailable(format!("voter `{name}` does not answer: start it, or name other voters")));
    }
    let form = v1::FormRequest {
        fleet_id: new_fleet_id(),
        join_closed,
        operator_ca_der: request.operator_ca_der.clone(),
        nodes: nodes.iter().filter(|node| reachable(node.id())).map(|node| node.record.clone()).collect(),
        voters: voters.iter().map(|voter| voter.0).collect(),
        feature_level: Some(level),
    };
    // A voter that already has Raft state (from a half-formed fleet) continues. Otherwise the voter with the lowest ID starts,
    // so that concurrent requests all go to the same node.
    let begun = voters.iter().find(|voter| seen.get(voter).is_some_and(|answer| !answer.pristine));
    let first = begun.or_else(|| voters.first()).copied().unwrap_or(fleet.own.id());
    let formed = ask_to_form(fleet, first, form).await?;
    if formed.already { found_formed(fleet, &request, &formed.fleet_id).await } else { Ok(formed) }
}

/// Handles peers that are already in a fleet: waits until this node has joined it too, then compares it with the request.
async fn found_formed(
    fleet: &Fleet,
    request: &v1::InitClusterRequest,
    theirs: &str,
) -> Result<v1::InitClusterResponse, AdminError> {
    let mut state = fleet.consensus.machine().subscribe();
    let joined = state.wait_for(|state| !state.fleet.fleet_id.is_empty());
    // Drop the guard at once, because it blocks updates of the state.
    drop(tokio::time::timeout(FORM_TIMEOUT, joined).await);
    already_formed(fleet, request)?.ok_or_else(|| {
        let why = fleet.joining.problem().unwrap_or_else(|| "it has not admitted this node yet".to_owned());
        AdminError::Unavailable(format!("other nodes are in the fleet {theirs} already, and nothing was changed: {why}"))
    })
}

/// The id of the fleet that this node is in.
fn formed_fleet(fleet: &Fleet) -> Result<String, AdminError> {
    let fleet_id = Some(fleet.fleet_id()).filter(|fleet_id| !fleet_id.is_empty());
    fleet_id.ok_or_else(|| AdminError::Unavailable("this node is in no fleet yet: `causeway cluster init` forms one".to_owned()))
}

/// The access settings that `request` asks for. Settings that it omits keep their current values.
pub(super) fn access_wanted(state: &FleetState, request: &v1::InitClusterRequest) -> v1::GrowFleet {
    let join_closed = match v1::JoinPolicy::told(request.joining, &request.join_policy).as_str() {
        "" => state.join_closed,
        policy => policy == v1::JoinPolicy::Closed.word(),
    };
    let operator_ca_der = request.operator_ca_der.clone();
    let former_operator_ca_der = match request.keep_operator_ca {
        true if operator_ca_der == state.operator_ca => state.former_operator_ca.clone(),
        true => state.operator_ca.clone(),
        false => Bytes::new(),
    };
    v1::GrowFleet { join_closed, operator_ca_der, signed_changes: request.signed_changes, former_operator_ca_der }
}

/// Changes the access settings of an existing fleet: the join policy, the operator CA, and whether changes must be signed.
async fn change_access(fleet: &Fleet, request: &v1::InitClusterRequest) -> Result<v1::InitClusterResponse, AdminError> {
    let fleet_id = formed_fleet(fleet)?;
    let state = Arc::clone(&fleet.consensus.machine().subscribe().borrow().fleet);
    let (wanted, mut after) = (access_wanted(&state, request), FleetState::clone(&state));
    after.grow(&wanted);
    // Skip a request that changes nothing, so that it does not require a higher feature level.
    if after != *state {
        fleet.change(Change::Access(wanted), request.signed.as_ref()).await?;
    }
    Ok(v1::InitClusterResponse { fleet_id, already: true, voters: fleet.voters(), access_changed: true })
}

/// Replaces the voters of an existing fleet.
async fn change_voters(fleet: &Fleet, request: &v1::InitClusterRequest) -> Result<v1::InitClusterResponse, AdminError> {
    let fleet_id = formed_fleet(fleet)?;
    let voters = named_voters(&fleet.directory.nodes(), &request.voters, |node| fleet.reach(node) == Reach::Direct)?;
    let node_ids: Vec<u64> = voters.iter().map(|voter| voter.0).collect();
    fleet.change(Change::Voters(v1::Voters { node_ids: node_ids.clone() }), request.signed.as_ref()).await?;
    Ok(v1::InitClusterResponse { fleet_id, already: true, voters: node_ids, ..Default::default() })
}

/// Applies the operator's access settings to the single-node fleet of a formerly standalone node. Such a fleet starts closed
/// and without an operator CA.
async fn grow(fleet: &Fleet, settings: v1::GrowFleet) -> Result<(), AdminError> {
    let deadline = Instant::now() + FORM_TIMEOUT;
    let mut events = LeaderEvents::of(&fleet.consensus);
    // A fleet that requires signed changes already has operators, so leave it alone.
    while fleet.consensus.machine().read(|state| !state.fleet.signed_changes && state.fleet.can_grow(&settings)) {
        match fleet.propose(v1::raft_command::Command::GrowFleet(settings.clone())).await {
            // This includes a refusal, which means that another node has joined meanwhile.
            Ok(_) => return Ok(()),
            Err(error @ (NotDone::Stopped(_) | NotDone::NotYet(_))) => return Err(AdminError::Unavailable(error.to_string())),
            // After a start, the node needs a moment to elect itself.
            Err(NotDone::Forward(_) | NotDone::TimedOut) if Instant::now() < deadline => events.wait(deadline).await,
            Err(error) => {
                return Err(AdminError::TimedOut(format!("timed out opening the single-node fleet to other nodes: {error}")));
            }
        }
    }
    Ok(())
}

/// The fleet that this node is in, if it is in one.
///
/// # Errors
/// [`AdminError::Refused`] if the fleet differs from the request. The command must not report success when it changed nothing.
fn already_formed(fleet: &Fleet, request: &v1::InitClusterRequest) -> Result<Option<v1::InitClusterResponse>, AdminError> {
    let state = Arc::clone(&fleet.consensus.machine().subscribe().borrow());
    let fleet_id = state.fleet.fleet_id.clone();
    if fleet_id.is_empty() {
        return Ok(None);
    }
    let voters: Vec<NodeEntry> = {
        let nodes = fleet.directory.nodes();
        fleet.voters().into_iter().filter_map(|voter| nodes.get(NodeId(voter)).cloned()).collect()
    };
    let differences = [
        other_voters(&voters, &request.voters),
        other_join_policy(state.fleet.join_closed, &request.join_policy),
        other_operator_ca(&state.fleet.operator_ca, &request.operator_ca_der),
    ];
    let differences: Vec<String> = differences.into_iter().flatten().collect();
    if differences.is_empty() {
        let voters = fleet.voters();
        return Ok(Some(v1::InitClusterResponse { fleet_id, already: true, voters, ..Default::default() }));
    }
    Err(AdminError::Refused(format!("the fleet {fleet_id} exists already, and nothing was changed: {}", differences.join("; "))))
}

fn other_voters(voters: &[NodeEntry], wanted: &[String]) -> Option<String> {
    let is = |voter: &NodeEntry, name: &String| voter.record.name == *name || voter.id().to_string() == *name;
    let same = wanted.iter().all(|name| voters.iter().any(|voter| is(voter, name)))
        && voters.iter().all(|voter| wanted.iter().any(|name| is(voter, name)));
    (!wanted.is_empty() && !same).then(|| {
        let names: Vec<&str> = voters.iter().map(|voter| voter.record.name.as_str()).collect();
        let wanted = wanted.join(",");
        format!("its voters are {}, not {wanted} (`causeway cluster voters {wanted}` changes them)", names.join(", "))
    })
}

fn other_join_policy(join_closed: bool, wanted: &str) -> Option<String> {
    let is = if join_closed { "closed" } else { "open" };
    (!wanted.is_empty() && wanted != is)
        .then(|| format!("joining is {is}, not {wanted} (`causeway cluster access --join {wanted}` changes it)"))
}

fn other_operator_ca(is: &[u8], wanted: &[u8]) -> Option<String> {
    let has = if is.is_empty() { "it has no operator CA" } else { "it has a different operator CA" };
    (!wanted.is_empty() && wanted != is).then(|| format!("{has} (`causeway cluster access --operator-ca FILE` changes it)"))
}

/// Asks the known nodes until `expected` of them answer, this one included, or one is in a fleet. A node that is known but silent does
/// not count: it may be a discarded identity, or hold the state of an existing fleet.
async fn describe_expected(
    fleet: &Fleet,
    expected: u32,
    wait: Duration,
) -> Result<(Arc<NodeSet>, BTreeMap<NodeId, v1::DescribeResponse>), AdminError> {
    let (deadline, mut known) = (Instant::now() + wait, fleet.directory.subscribe());
    loop {
        // The guard is dropped at once, because it would freeze the directory.
        let are_known = timeout_at(deadline, known.wait_for(|nodes| nodes.len() >= expected as usize)).await.is_ok();
        if !are_known {
            return Err(too_few(fleet.directory.nodes().iter(), expected));
        }
        let began = Instant::now();
        let (nodes, seen) = describe_transitively(fleet, fleet.directory.nodes()).await?;
        let fleet_exists = !fleet.fleet_id().is_empty() || seen.values().any(|answer| !answer.fleet_id.is_empty());
        if seen.len() + 1 >= expected as usize || fleet_exists {
            return Ok((nodes, seen));
        }
        if Instant::now() + DESCRIBE_RETRY_INTERVAL + began.elapsed() >= deadline {
            return Err(too_few(nodes.iter().filter(|node| node.id() == nodes.own() || seen.contains_key(&node.id())), expected));
        }
        sleep(DESCRIBE_RETRY_INTERVAL).await;
    }
}

fn too_few<'a>(seen: impl Iterator<Item = &'a NodeEntry>, expected: u32) -> AdminError {
    let names: Vec<&str> = seen.map(|node| node.record.name.as_str()).collect();
    AdminError::TimedOut(format!(
        "{} of {expected} nodes seen ({}): are the others running, and do their seeds reach this one?",
        names.len(),
        names.join(", ")
    ))
}

/// Queries all known nodes, and the nodes that they name, until no new node appears. This prevents two operators who each know a
/// subset of the nodes from forming two fleets.
pub(super) async fn describe_transitively(
    fleet: &Fleet,
    mut nodes: Arc<NodeSet>,
) -> Result<(Arc<NodeSet>, BTreeMap<NodeId, v1::DescribeResponse>), AdminError> {
    for _ in 0..DESCRIBE_ROUNDS_MAX {
        let seen = describe_all(fleet, &nodes).await;
        seen.values().for_each(|answer| remember(&fleet.directory, answer));
        let known = fleet.directory.nodes();
        if known.iter().all(|node| nodes.get(node.id()).is_some()) {
            return Ok((nodes, seen));
        }
        nodes = known;
    }
    Err(AdminError::Unavailable("more nodes keep appearing: wait until all have started, and try again".to_owned()))
}

/// Chooses 1, 3 or 5 voters among the eligible nodes: one from each region, ordered by region ID and name, then a
/// second from each, and so on.
pub(crate) fn choose_voters<'a>(nodes: impl Iterator<Item = &'a NodeEntry>) -> BTreeSet<NodeId> {
    let mut regions: BTreeMap<RegionId, Vec<&NodeEntry>> = BTreeMap::new();
    for node in nodes.filter(|node| node.record.voter_eligible) {
        regions.entry(node.region_id()).or_default().push(node);
    }
    let region_count = regions.len();
    for nodes in regions.values_mut() {
        nodes.sort_by(|a, b| (&a.record.name, a.id()).cmp(&(&b.record.name, b.id())));
    }
    let rounds = regions.values().map(Vec::len).max().unwrap_or(0);
    let in_turn: Vec<NodeId> =
        (0..rounds).flat_map(|round| regions.values().filter_map(move |nodes| nodes.get(round))).map(|node| node.id()).collect();
    let count = count_for(region_count, in_turn.len());
    in_turn.into_iter().take(count).collect()
}

pub(super) fn named_voters(
    nodes: &NodeSet,
    names: &[String],
    is_heard: impl Fn(NodeId) -> bool,
) -> Result<BTreeSet<NodeId>, AdminError> {
    let mut voters = BTreeSet::new();
    for name in names {
        let node = nodes.only(name, &is_heard)?;
        if !node.record.voter_eligible {
            return Err(AdminError::Invalid(format!("voter `{name}`: its configuration says `raft.voter_eligible = false`")));
        }
        voters.insert(node.id());
    }
    match voters.len() {
        1 | 3 | 5 => Ok(voters),
        count => Err(AdminError::Invalid(format!("{count} voters: must be 1, 3 or 5 different nodes"))),
    }
}

/// Asks `first` to form the fleet, and follows its redirects to the leader.
async fn ask_to_form(fleet: &Fleet, first: NodeId, form: v1::FormRequest) -> Result<v1::InitClusterResponse, AdminError> {
    let mut node = first;
    for _ in 0..VOTERS_MAX {
        let answer = if node == fleet.own.id() {
            fleet.form(form.clone()).await
        } else {
            match fleet.client(node) {
                Ok(mut client) => within(FORM_TIMEOUT + CALL_TIMEOUT, client.form(form.clone())).await,
                Err(status) => Err(status),
            }
        };
        let answer = answer.map_err(|status| AdminError::Unavailable(format!("node {node}: {}", status.message())))?;
        if answer.ask == 0 {
            let v1::FormResponse { fleet_id, already, voters, .. } = answer;
            return Ok(v1::InitClusterResponse { fleet_id, already, voters, ..Default::default() });
        }
        node = NodeId(answer.ask);
    }
    Err(AdminError::Unavailable("the leader keeps changing: try again".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::fleet_state::sample_record;

    fn nodes(names: &[(&str, u64)]) -> Vec<NodeEntry> {
        names
            .iter()
            .map(|(name, region)| NodeEntry { record: sample_record(name, *region), admitted: false, fenced: false })
            .collect()
    }

    fn chosen(names: &[(&str, u64)]) -> Vec<String> {
        let nodes = nodes(names);
        let voters = choose_voters(nodes.iter());
        let mut names: Vec<String> =
            nodes.iter().filter(|node| voters.contains(&node.id())).map(|node| node.record.name.clone()).collect();
        names.sort();
        names
    }

    #[test]
    fn voters_are_spread_over_regions() {
        let six = [("a1", 1), ("a2", 1), ("b1", 2), ("b2", 2), ("c1", 3), ("c2", 3)];
        assert_eq!(chosen(&six), ["a1", "b1", "c1"]);
        let reversed: Vec<_> = six.iter().rev().copied().collect();
        assert_eq!(chosen(&reversed), ["a1", "b1", "c1"]);
        assert_eq!(chosen(&six[..4]), ["a1", "a2", "b1"]);
        assert_eq!(chosen(&six[..2]), ["a1"]);
        assert_eq!(chosen(&[("a1", 1), ("b1", 2), ("c1", 3), ("d1", 4)]).len(), 3);
        assert_eq!(chosen(&[("a1", 1), ("b1", 2), ("c1", 3), ("d1", 4), ("e1", 5), ("f1", 6)]).len(), 5);
        assert!(chosen(&[]).is_empty());
    }

    #[test]
    fn named_voters_must_be_known_eligible_and_odd() {
        let mut entries = nodes(&[("a1", 1), ("b1", 2), ("c1", 3)]);
        entries[2].record.voter_eligible = false;
        let set = NodeSet::new(entries[0].id(), entries.clone());
        let voters =
            |names: &[&str]| named_voters(&set, &names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>(), |_| true);
        assert_eq!(voters(&["b1"]).expect("known"), BTreeSet::from([entries[1].id()]));
        assert!(matches!(voters(&["a1", "b1"]), Err(AdminError::Invalid(_))));
        assert!(matches!(voters(&["c1"]), Err(AdminError::Invalid(reason)) if reason.contains("voter_eligible")));
        assert!(matches!(voters(&["z9"]), Err(AdminError::NotFound(_))));
        let by_id = entries[0].id().to_string();
        assert_eq!(voters(&[&by_id]).expect("known"), BTreeSet::from([entries[0].id()]));
    }
}
