//! Keeps the quorum when a voter leaves, by moving its vote to nodes that stay.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::anyhow;
use causeway_proto::checks::Code;
use causeway_proto::id::NodeId;
use causeway_rpc::v1;
use tokio::time::Instant;

use crate::base::failure::Failure;
use crate::base::output::note;
use crate::base::poll::{Polled, poll};
use crate::client::api::Operator;
use crate::client::names::Names;
use crate::operate::drain::ASK_INTERVAL;
use crate::operate::members::set_voters;

/// The feature level from which any node forwards a signed change.
const SIGNED_CHANGES_LEVEL: u32 = 6;
/// How long to wait for unreachable voters to be fenced (declared down). With a quorum, the fleet does that within this time.
const FENCE_WAIT: Duration = Duration::from_secs(12);

/// Fails if the removal of `node` through the node `asked` would be refused after the drain.
pub(super) async fn check(
    operator: &mut Operator,
    fleet: &v1::ClusterStatus,
    asked: u64,
    node: &v1::NodeRecord,
) -> Result<(), Failure> {
    let names = Names(fleet.nodes.clone());
    let name = &node.name;
    let is_needed = fleet.needs_vote_of(NodeId(node.node_id));
    if is_needed && fleet.voters_unreachable.contains(&node.node_id) {
        let text = format!(
            "nothing was changed: {name} is unavailable, and the fleet has no quorum without it; start or repair it, or if it is gone \
             permanently, run `causeway raft recover`"
        );
        return Err(Failure::Other { code: if fleet.voters.contains(&asked) { 1 } else { 4 }, text });
    }
    let is_signed = fleet.feature_level >= SIGNED_CHANGES_LEVEL && operator.signer(false).await?.is_some();
    let needs_voter = !is_signed && asked != node.node_id;
    if needs_voter && !fleet.voters.contains(&asked) {
        let voters: Vec<String> = fleet.voters.iter().map(|voter| names.of(*voter)).collect();
        let text = format!(
            "nothing was changed: {} does not vote, so it cannot remove {name}; run the command at {}, or name that server with --ssh",
            names.of(asked),
            voters.join(" or ")
        );
        // Use the same exit code as the node's own refusal. With `Failure::Unreachable`, --unreachable would assume that the
        // fleet is gone.
        return Err(Failure::Other { code: 4, text });
    }
    if is_needed {
        heirs(fleet, node)?;
    }
    Ok(())
}

/// Whether the voter `node` would be refused a maintenance lease only because other voters are dead.
///
/// It then needs no lease, because it keeps voting until [`hand_over`] has removed the dead voters too.
pub(super) async fn may_skip_lease(operator: &mut Operator, node: &v1::NodeRecord) -> Result<bool, Failure> {
    let deadline = Instant::now() + FENCE_WAIT;
    poll(ASK_INTERVAL, async || {
        let fleet = operator.cluster_status().await?;
        let lacks_signature = fleet.signed_changes && operator.signer(false).await?.is_none();
        let is_another_away = fleet.leases.iter().any(|lease| lease.node_id != node.node_id);
        if fleet.voters_unreachable.is_empty() || !fleet.needs_vote_of(NodeId(node.node_id)) || is_another_away || lacks_signature
        {
            return Ok(Polled::Done(false));
        }
        // Require the voters to be fenced. A voter behind a broken mesh link is also unreachable, and may depend on `node`.
        let mut unreachable = members(&fleet).filter(|(other, _)| fleet.voters_unreachable.contains(&other.node_id));
        if fleet.quorum && unreachable.all(|(_, summary)| summary.fenced && !summary.heard) {
            return Ok(Polled::Done(true));
        }
        Ok(Polled::pending_until(deadline, Ok(false)))
    })
    .await
}

/// Removes `node` from the voters, unless the other voters already form a quorum without it.
pub(super) async fn hand_over(operator: &mut Operator, node: &v1::NodeRecord) -> Result<(), Failure> {
    let fleet = operator.cluster_status().await?;
    if fleet.needs_vote_of(NodeId(node.node_id)) {
        let heirs = heirs(&fleet, node)?;
        set_voters(operator, &heirs).await?;
        note(&format!("{} no longer votes; from now on, change the fleet at {}", node.name, list(&heirs, &fleet)));
    }
    Ok(())
}

/// The voters once `node` has left: all other available voters, so that commands keep working at each of them, or else one
/// learner.
fn heirs(fleet: &v1::ClusterStatus, node: &v1::NodeRecord) -> Result<BTreeSet<NodeId>, Failure> {
    let has_raft_fault = |other: &v1::NodeRecord| {
        let mut findings = fleet.health.iter().flat_map(|health| &health.findings);
        findings.any(|finding| finding.node == other.name && finding.code == Code::RaftFault.entry().name)
    };
    let mut voters = BTreeSet::new();
    let mut learners = Vec::new();
    for (other, summary) in members(fleet) {
        let is_available = summary.heard && !summary.fenced && !fleet.voters_unreachable.contains(&other.node_id);
        if other.node_id == node.node_id || !other.voter_eligible || !is_available || has_raft_fault(other) {
            continue;
        }
        if fleet.voters.contains(&other.node_id) {
            voters.insert(NodeId(other.node_id));
        } else if summary.role() == v1::RaftRole::Learner {
            learners.push((summary.unusable, &other.name, NodeId(other.node_id)));
        }
    }
    if !voters.is_empty() {
        return Ok(voters);
    }
    if let Some((_, _, learner)) = learners.into_iter().min() {
        return Ok(BTreeSet::from([learner]));
    }
    let role = if fleet.voters.len() == 1 { "the only voter" } else { "the only available voter" };
    let remedy = if fleet.nodes.len() == 1 {
        "it is the last node, so stop its service instead"
    } else {
        "first start or repair another node that may vote (see `causeway status` and `raft.voter_eligible`)"
    };
    Err(anyhow!("removing {}, {role}, would leave the fleet without a quorum: {remedy}", node.name).into())
}

fn members(fleet: &v1::ClusterStatus) -> impl Iterator<Item = (&v1::NodeRecord, &v1::NodeSummary)> {
    fleet.nodes.iter().filter_map(|summary| Some((summary.node.as_ref()?, summary)))
}

/// The names of `nodes`, separated by commas as `causeway cluster voters` expects.
fn list(nodes: &BTreeSet<NodeId>, fleet: &v1::ClusterStatus) -> String {
    let listed = members(fleet).filter(|(node, _)| nodes.contains(&NodeId(node.node_id)));
    listed.map(|(node, _)| node.name.as_str()).collect::<Vec<_>>().join(",")
}
