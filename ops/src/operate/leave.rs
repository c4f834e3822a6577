//! `causeway node drain`, `undrain` and `leave`.

#[cfg(target_os = "linux")]
pub(crate) mod stopped;
mod votes;

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use causeway_proto::id::NodeId;
use causeway_proto::time::whole_ms;
use causeway_rpc::never_member::is_never_member;
use causeway_rpc::reason::Reason;
use causeway_rpc::v1;
use causeway_rpc::wire::networks::{ListLedgersRequest, Report};
use clap::{Args, ValueEnum};
use serde::Serialize;
use tokio::time::Instant;

use super::dependents::{self, LINK_WAIT, Patience};
use super::drain::{ASK_INTERVAL, TURN_INTERVAL, begin, end_abandoned, follow};
use super::members;
use crate::base::failure::Failure;
use crate::base::output::note;
use crate::base::poll::{Polled, poll};
use crate::base::values::parse_duration;
use crate::client::api::{Operator, receive};
use crate::client::connection::{DEFAULT_TIMEOUT, QUESTION_TIMEOUT, Settings, Target};
use crate::client::names::{Names, node_id_text};

/// How long to retry a removal, because a drain and a change of voters may each cause an election.
///
/// Each attempt reads the fleet's state again, so it is safe to retry after an attempt whose outcome is unknown.
const ELECTION_WAIT: Duration = Duration::from_secs(15);

/// If this variable is `1`, the whole fleet is being destroyed, so no node needs to leave gracefully.
const TEARDOWN_VARIABLE: &str = "CAUSEWAY_TEARDOWN";

/// Options of a drain.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct DrainArgs {
    /// Reason to show to other operators.
    #[arg(long, value_name = "TEXT", default_value = "drained")]
    pub(crate) why: String,
    /// Spread the disconnections over this time [default: 200 clients per second].
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) over: Option<Duration>,
    /// Time to wait for the maintenance lease while other nodes are out of service.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "0s")]
    pub(crate) wait: Duration,
    /// Drain without the maintenance lease; several nodes of a region, or several voters, may then be out of service.
    #[arg(long)]
    pub(crate) without_lease: bool,
    /// Continue even if clients know no other node, or the other nodes lack the capacity for all of them.
    #[arg(long, visible_alias = "force")]
    pub(crate) even_if_crowded: bool,
    /// The node serves again if its clients reach no other.
    #[arg(skip)]
    pub(crate) on_trial: bool,
}

/// Options of `causeway node leave` for provisioning tools.
#[derive(Debug, Default, Args)]
pub(crate) struct LeaveArgs {
    /// Only drain: the caller stops the node next, and the fleet then removes it. You may connect to the node itself.
    #[arg(long)]
    pub(crate) ends: bool,
    /// Like --ends, but a machine with the same name replaces the node; the lease is held until it serves, for at most
    /// nine minutes.
    #[arg(long, conflicts_with = "ends")]
    pub(crate) successor: bool,
    /// Remove only the node with this ID (16 hex digits), not another node with the same name.
    #[arg(long, value_name = "ID")]
    pub(crate) id: Option<String>,
    /// What to do if the fleet is unreachable for the time given by --after.
    #[arg(long, value_enum, value_name = "ACTION")]
    pub(crate) unreachable: Option<Unreachable>,
    /// Time after which --unreachable applies.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "30s", requires = "unreachable")]
    pub(crate) after: Duration,
}

/// What to do if the fleet is unreachable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Unreachable {
    /// Assume that the fleet no longer exists, and succeed.
    Continue,
}

/// Options for removing a node permanently.
#[derive(Debug, Clone, Args)]
pub(crate) struct GoArgs {
    /// A new node with the same name will replace this one and take over its vote.
    #[arg(long)]
    pub(crate) successor: bool,
    /// Time to wait for the maintenance lease and the drain.
    #[arg(long, value_name = "TIME", default_value = "30m", value_parser = parse_duration)]
    pub(crate) wait: Duration,
    /// Treat the machine as gone if it is unreachable for this long.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_duration)]
    pub(crate) after: Duration,
}

/// Drains a node for `reason`, which replaces `how.why`. Returns when no client is left.
pub(crate) async fn drain(
    operator: &mut Operator,
    record: &v1::NodeRecord,
    reason: Reason<'_>,
    how: &DrainArgs,
) -> Result<v1::DrainStatus, Failure> {
    let drain = v1::Drain {
        over_ms: how.over.map_or(0, whole_ms),
        without_lease: how.without_lease,
        even_if_crowded: how.even_if_crowded,
        on_trial: how.on_trial,
        ..reason.into()
    };
    let begun = begin(operator, &record.name, &node_id_text(record.node_id), drain, Instant::now() + how.wait).await?;
    follow(operator, &record.name, begun).await
}

pub(crate) fn warn_if_alone(drained: &v1::NodeRecord, names: &Names) {
    if names.0.len() == 1 {
        note(&format!("{} is the only node, so no client can connect while it is drained", drained.name));
    }
}

/// The outcome of a request to leave the fleet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Left {
    /// The node has just left.
    Now,
    /// The node is drained, and the fleet removes it once it has stopped.
    Emptied,
    /// The node had already left.
    Already,
    /// No fleet answers, or the whole fleet is being destroyed.
    NoFleet,
}

impl fmt::Display for Left {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Now => "has left the fleet",
            Self::Emptied => "is drained: stop it, and the fleet will remove it",
            Self::Already => "is not in the fleet",
            Self::NoFleet => "has no fleet to leave",
        })
    }
}

/// Whether the whole fleet is being destroyed, so that no node needs to leave gracefully.
pub(crate) fn is_teardown() -> bool {
    std::env::var_os(TEARDOWN_VARIABLE).is_some_and(|value| value == "1")
}

/// Fails if the fleet is closed, because a successor of `node` that has only the mesh key could not join.
pub(crate) async fn check_successor_may_join(node: &str, settings: &Settings) -> Result<(), Failure> {
    let settings = Settings { timeout: settings.timeout.min(DEFAULT_TIMEOUT), ..settings.clone() };
    let fleet = async { settings.open().await.ok()?.cluster_status().await.ok() };
    if !is_teardown() && fleet.await.is_some_and(|fleet| members::is_closed(&fleet)) {
        return Err(members::kept_out(&format!("the successor of {node}")).into());
    }
    Ok(())
}

/// Returns once the node behind `socket` may be stopped permanently.
pub(crate) async fn go(name: &str, socket: PathBuf, how: &GoArgs, settings: &Settings) -> Result<(), Failure> {
    let (successor, unreachable) = (how.successor, Some(Unreachable::Continue));
    let settings = Settings { target: Ok(Target::Socket(socket)), limit: Some(how.wait), ..settings.clone() };
    let then = LeaveArgs { ends: !successor, successor, id: None, unreachable, after: how.after };
    leave(name, DrainArgs::default(), &then, &settings).await.map(drop)
}

/// Makes a node leave the fleet, and returns when it has left.
pub(crate) async fn leave(node: &str, how: DrainArgs, machine: &LeaveArgs, settings: &Settings) -> Result<Left, Failure> {
    if is_teardown() {
        return Ok(Left::NoFleet);
    }
    // `--timeout` limits the whole operation, and would be too long for a single call.
    let each = Settings { timeout: settings.timeout.min(DEFAULT_TIMEOUT), ..settings.clone() };
    let how = DrainArgs { wait: how.wait.max(settings.limit.unwrap_or_default()), ..how };
    let leaving = async {
        let mut answered = Instant::now();
        poll(TURN_INTERVAL.min(machine.after), async || match try_to_leave(node, &how, machine, &each, &mut answered).await {
            Err(Failure::Unreachable(_)) if machine.unreachable.is_some() => {
                Ok(Polled::pending_for(answered, machine.after, Ok(Left::NoFleet)))
            }
            done => done.map(Polled::Done),
        })
        .await
    };
    let Some(limit) = settings.limit else { return leaving.await };
    if let Ok(done) = tokio::time::timeout(limit, leaving).await {
        return done;
    }
    let late = format!("{node} did not leave within {} s", limit.as_secs());
    // If a missing quorum caused the timeout, use the same exit code as any other change that fails for that reason.
    if machine.unreachable.is_none() && lacks_quorum(settings).await {
        return Err(Failure::Unreachable(format!("{late}, because the fleet has no quorum: see `causeway cluster status`")));
    }
    Err(Failure::Late(format!("{late}; run the command again")))
}

async fn lacks_quorum(settings: &Settings) -> bool {
    let settings = Settings { timeout: QUESTION_TIMEOUT, ..settings.clone() };
    let Ok(mut operator) = settings.open().await else { return false };
    operator.cluster_status().await.is_ok_and(|fleet| !fleet.quorum)
}

/// Runs one attempt to leave, and sets `answered` to the time of the fleet's last answer.
async fn try_to_leave(
    node: &str,
    how: &DrainArgs,
    machine: &LeaveArgs,
    settings: &Settings,
    answered: &mut Instant,
) -> Result<Left, Failure> {
    let mut operator = settings.open().await?;
    let asked = operator.node_status().await?;
    // The leader may have admitted a node that has not received the log yet, so such a node's answer proves nothing.
    if asked.fleet_id.is_empty() {
        return Err(Failure::Unreachable(format!(
            "nothing was changed: the connected node is in no fleet yet, so it cannot remove {node}; run the command at a voter"
        )));
    }
    *answered = Instant::now();
    let names = Names::fetch(&mut operator).await?;
    let wanted = machine.id.as_deref().unwrap_or(node);
    let summary = match names.find(wanted) {
        Ok(summary) => summary,
        // An unknown name is not a typo with --unreachable: a script that passes it also removes machines that never joined.
        Err(unknown @ Failure::NotFound(_)) => {
            let is_typo = machine.unreachable.is_none() && was_never_member(&mut operator, wanted).await;
            return if is_typo { Err(unknown) } else { confirm_absence(&mut operator, wanted).await };
        }
        Err(other) => return Err(other),
    };
    let record = summary.node.clone().unwrap_or_default();
    let reason = match machine {
        LeaveArgs { successor: true, .. } => Reason::Replace,
        LeaveArgs { ends: true, .. } => Reason::Leave,
        _ => Reason::Maintenance(&how.why),
    };
    // The clients of the last node have nowhere to go, however long one waits.
    let even_if_crowded = how.even_if_crowded || (reason.is_permanent() && names.0.len() == 1);
    // A successor takes over the node's entry in the map, unless that pins a certificate.
    let is_inherited = machine.successor && record.relay.as_ref().is_none_or(|relay| relay.cert_name.is_empty());
    let on_trial = !even_if_crowded && !is_inherited;
    let how = DrainArgs { even_if_crowded, on_trial, ..how.clone() };
    let patience = Patience {
        // The drain needs the rest of --timeout.
        for_links: settings.limit.map_or(LINK_WAIT, |limit| LINK_WAIT.min(limit / 2)),
        for_nodes: how.wait,
        is_unattended: machine.unreachable.is_some(),
    };
    let fleet = operator.cluster_status().await?;
    if summary.heard && (machine.successor || machine.ends) {
        end_abandoned(&mut operator).await;
        let drained = drain_to_leave(&mut operator, &record, reason, &how, patience).await;
        *answered = Instant::now();
        drained?;
        warn_if_alone(&record, &names);
        warn_unless_handed_over(&operator, &record).await;
        wait_dispensable(&mut operator, &record, how.wait.max(DEFAULT_TIMEOUT)).await?;
        return Ok(Left::Emptied);
    }
    votes::check(&mut operator, &fleet, asked.node.unwrap_or_default().node_id, &record).await?;
    let mut started_drain = false;
    if summary.heard {
        let before = operator.drain_status(&node_id_text(record.node_id)).await?;
        started_drain = before.stage() == v1::DrainStage::Serving;
        // Continue an existing drain under its own reason: draining a node and then removing it counts as one operation.
        let reason = if started_drain { reason } else { before.reason() };
        let without_lease = how.without_lease || votes::may_skip_lease(&mut operator, &record).await?;
        let how = DrainArgs { without_lease, ..how.clone() };
        let drained = drain_to_leave(&mut operator, &record, reason, &how, patience).await;
        *answered = Instant::now();
        drained?;
    }
    warn_unless_handed_over(&operator, &record).await;
    let removed = remove(&mut operator, &record, summary.heard).await;
    *answered = Instant::now();
    if started_drain && removed.is_err() {
        match operator.undrain(NodeId(record.node_id)).await {
            Ok(_) => note(&format!("{} stays in the fleet and accepts clients again", record.name)),
            Err(error) => note(&format!("{} may still be drained: {}", record.name, error.message())),
        }
    }
    removed.map(|()| Left::Now)
}

/// Succeeds once the connected node has a quorum and still does not know `node`. Without a quorum, it may have missed the
/// node's admission.
async fn confirm_absence(operator: &mut Operator, node: &str) -> Result<Left, Failure> {
    let deadline = Instant::now() + ELECTION_WAIT;
    poll(ASK_INTERVAL, async || {
        let fleet = operator.cluster_status().await?;
        if fleet.quorum && matches!(Names(fleet.nodes).find(node), Err(Failure::NotFound(_))) {
            return Ok(Polled::Done(Left::Already));
        }
        let text = format!("no voter has confirmed that {node} is not in the fleet: see `causeway cluster status`");
        // With `Failure::Unreachable`, --unreachable would assume that the fleet is gone.
        Ok(Polled::pending_until(deadline, Err(Failure::Other { code: 4, text })))
    })
    .await
}

/// Hands over the node's Raft vote and evicts it. This runs after the drain, so that a refused or undone drain leaves the voters
/// unchanged.
async fn remove(operator: &mut Operator, record: &v1::NodeRecord, is_running: bool) -> Result<(), Failure> {
    let evict = v1::EvictNodeRequest { node: node_id_text(record.node_id), even_if_alive: is_running, ..Default::default() };
    let deadline = Instant::now() + ELECTION_WAIT;
    poll(ASK_INTERVAL, async || {
        let attempt = async {
            votes::hand_over(operator, record).await?;
            // The connected node may learn of the new voters after the leader.
            poll::<_, Failure>(ASK_INTERVAL, async || {
                let is_needed = is_needed(&operator.cluster_status().await?, record.node_id);
                Ok(if is_needed { Polled::pending_until(deadline, Ok(())) } else { Polled::Done(()) })
            })
            .await?;
            match operator.evict_node(evict.clone()).await {
                // The node is already gone, because an earlier attempt took effect although it timed out.
                Err(status) if status.code() == tonic::Code::NotFound => Ok(()),
                answer => answer.map(drop).map_err(Failure::from),
            }
        };
        match attempt.await {
            Err(failure @ Failure::Unreachable(_)) if is_running => Ok(Polled::pending_until(deadline, Err(failure))),
            done => done.map(Polled::Done),
        }
    })
    .await
}

async fn drain_to_leave(
    operator: &mut Operator,
    record: &v1::NodeRecord,
    reason: Reason<'_>,
    how: &DrainArgs,
    patience: Patience,
) -> Result<v1::DrainStatus, Failure> {
    if how.on_trial {
        dependents::wait_until_free(operator, record, patience).await?;
    }
    drain(operator, record, reason, how).await
}

/// Whether the fleet reports that no node ever had this name or ID.
async fn was_never_member(operator: &mut Operator, node: &str) -> bool {
    operator.drain_status(node).await.is_err_and(|unknown| is_never_member(&unknown))
}

/// Waits until the node can stop without the fleet losing quorum.
async fn wait_dispensable(operator: &mut Operator, record: &v1::NodeRecord, wait: Duration) -> Result<(), Failure> {
    let deadline = Instant::now() + wait;
    let needed =
        format!("{} is waiting: the fleet needs its vote for a quorum, and no other node has taken it over yet", record.name);
    poll(ASK_INTERVAL, async || {
        if !is_needed(&operator.cluster_status().await?, record.node_id) {
            return Ok(Polled::Done(()));
        }
        Ok(Polled::pending_until(deadline, Err(Failure::Late(needed.clone()))).noting(needed.clone()))
    })
    .await
}

/// Whether the other nodes need this one for a quorum. The last eligible voter is never needed.
fn is_needed(fleet: &v1::ClusterStatus, node: u64) -> bool {
    let others = || {
        let all = fleet.nodes.iter().filter_map(|summary| Some((summary.node.as_ref()?, summary.heard)));
        all.filter(|(other, _)| other.node_id != node)
    };
    if !fleet.voters.contains(&node) {
        return fleet.leader == node;
    }
    let is_expected = |other: u64| fleet.leases.iter().any(|lease| lease.node_id == other);
    fleet.needs_vote_of(NodeId(node))
        && others().any(|(other, heard)| other.voter_eligible && (heard || is_expected(other.node_id)))
}

/// Warns unless another node has the final usage records of a node that is leaving.
pub(crate) async fn warn_unless_handed_over(operator: &Operator, node: &v1::NodeRecord) {
    let listed = async { receive(operator.networks()?.list_ledgers(ListLedgersRequest {}).await).await };
    let Ok(Report { holdings, .. }) = listed.await else { return };
    let copies = holdings.iter().filter(|held| held.node_id != node.node_id).flat_map(|held| held.copies.values());
    let newest = copies.filter(|ledger| ledger.node_ids.contains(&node.node_id)).max_by_key(|ledger| ledger.version);
    let lacking = match newest {
        Some(ledger) if ledger.closed => return,
        Some(_) => "the latest usage",
        None => "the usage",
    };
    note(&format!("no other node has {lacking} of {}, so reports and its successor's budget will lack it", node.name));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether node 1 of three is needed, where the last voter leads.
    fn needed(voters: &[u64], heard: &[u64], leased: &[u64]) -> bool {
        let node = |node_id| v1::NodeSummary {
            node: Some(v1::NodeRecord { node_id, voter_eligible: true, ..Default::default() }),
            heard: heard.contains(&node_id),
            ..Default::default()
        };
        let leases = leased.iter().map(|node_id| v1::Lease { node_id: *node_id, ..Default::default() }).collect();
        let (nodes, leader) = ((1..=3).map(node).collect(), voters[voters.len() - 1]);
        let voters_unreachable = voters.iter().copied().filter(|voter| !heard.contains(voter)).collect();
        is_needed(
            &v1::ClusterStatus { nodes, leases, leader, voters: voters.to_vec(), voters_unreachable, ..Default::default() },
            1,
        )
    }

    #[test]
    fn a_node_may_end_when_the_others_have_a_majority_or_there_are_none() {
        assert!(!needed(&[1, 2, 3], &[1, 2, 3], &[]) && !needed(&[2], &[1, 2], &[]));
        assert!(needed(&[1, 2, 3], &[1, 3], &[]) && needed(&[1, 2], &[1, 2], &[]) && needed(&[1], &[1, 2], &[]));
        assert!(needed(&[1], &[1], &[2]), "a successor is on its way");
        assert!(!needed(&[1], &[1], &[]), "the last one");
    }
}
