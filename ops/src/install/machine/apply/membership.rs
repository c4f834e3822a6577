//! Forms the fleet, lets the declared nodes join it, evicts the nodes that are gone, and sets the Raft voters.

use std::collections::BTreeSet;

use anyhow::anyhow;
use causeway_proto::id::NodeId;
use causeway_rpc::v1;
use semver::Version;
use tokio::time::Instant;

use super::desired::Desired;
use crate::base::failure::Failure;
use crate::base::output::note;
use crate::base::poll::{Polled, poll};
use crate::client::connection::DEFAULT_TIMEOUT;
use crate::install::machine::fleet::Fleet;
use crate::operate::formation::{ASK_INTERVAL, Init};
use crate::operate::{members, tokens};

/// The fleet promotes nodes to voters by itself until it has this many.
const AUTOMATIC_VOTERS: usize = 3;
/// From this release on, a closed fleet admits the nodes that a token names.
const APPROVAL_RELEASE: (u64, u64) = (0, 7);

/// Whether the fleet is closed, and has a node that would admit nobody if it led.
pub(super) fn refuses_approvals(fleet: &v1::ClusterStatus) -> bool {
    let is_recent = |version: Version| (version.major, version.minor) >= APPROVAL_RELEASE;
    let mut running = fleet.nodes.iter().filter(|summary| summary.heard).filter_map(|summary| summary.node.as_ref());
    members::is_closed(fleet) && !running.all(|node| Version::parse(&node.version).is_ok_and(is_recent))
}

pub(super) async fn settle(desired: &Desired, fleet: &Fleet<'_>) -> Result<(), Failure> {
    let cluster = members::formed(&fleet.asked).await;
    let voting: BTreeSet<NodeId> = cluster.iter().flat_map(|cluster| &cluster.voters).copied().map(NodeId).collect();
    let records = cluster.iter().flat_map(|cluster| &cluster.nodes).filter_map(|summary| summary.node.as_ref());
    let voting_names: Vec<&str> =
        records.filter(|record| voting.contains(&NodeId(record.node_id))).map(|record| &*record.name).collect();
    let names: Vec<&str> = fleet.asked.iter().map(|node| &*node.name).collect();
    let voters = choose_voters(&desired.voters, &voting_names, &names);
    let mut present = fleet.members(&voters).await?;
    if cluster.is_none() {
        note("forming the fleet");
        let request = Init { voters, nodes: fleet.asked.len(), operator_ca_der: Vec::new(), wait: desired.wait };
        return members::provision(&fleet.asked, &present, fleet, request, true).await;
    }
    if cluster.as_ref().is_some_and(|cluster| members::is_closed(cluster) && !refuses_approvals(cluster)) {
        admit(desired, fleet).await?;
    }
    // Keep the voters that the fleet has promoted by itself. If they were demoted, it would promote them again.
    let is_automatic = voting.len() == AUTOMATIC_VOTERS && voting.is_superset(&present.voters);
    if is_automatic && voting.is_subset(&present.present) {
        present.voters = voting;
    }
    let Err(failure) = members::update(&fleet.asked, &present, fleet, desired.wait).await else { return Ok(()) };
    for node in fleet.asked.chunks(1) {
        if members::formed(node).await.is_none() {
            let name = &node[0].name;
            return Err(anyhow!("{name} has not joined the fleet: check that the mesh port is open between the servers").into());
        }
    }
    Err(failure)
}

/// Creates a token for each of these nodes that is outside the closed fleet, and waits until it has joined.
async fn admit(desired: &Desired, fleet: &Fleet<'_>) -> Result<(), Failure> {
    for node in &fleet.asked {
        let mut operator = node.open(DEFAULT_TIMEOUT).await?;
        let status = operator.node_status().await?;
        if !status.fleet_id.is_empty() {
            continue;
        }
        note(&format!("{}: creating a join token for the node", node.name));
        let mut voter = members::voter(&fleet.asked).await?.open(DEFAULT_TIMEOUT).await?;
        tokens::approve(&mut voter, &status.node.unwrap_or_default()).await?;
        let began = Instant::now();
        poll::<_, Failure>(ASK_INTERVAL, async || {
            let cluster = operator.cluster_status().await?;
            if !cluster.fleet_id.is_empty() {
                return Ok(Polled::Done(()));
            }
            let late = anyhow!("{} has not joined the fleet: {}", node.name, cluster.problems.join("; "));
            Ok(Polled::pending_for(began, desired.wait, Err(late.into())))
        })
        .await?;
    }
    Ok(())
}

/// Chooses as many voters as are `declared`. A declared voter that is not `present` yet is substituted by a current voter
/// (`voting`) or, failing that, by any present node.
fn choose_voters(declared: &[String], voting: &[&str], present: &[&str]) -> Vec<String> {
    let mut chosen: Vec<String> = Vec::new();
    for name in declared.iter().map(String::as_str).chain(voting.iter().chain(present).copied()) {
        if chosen.len() < declared.len() && present.contains(&name) && chosen.iter().all(|other| other != name) {
            chosen.push(name.to_owned());
        }
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voters_that_are_not_there_yet_have_stand_ins() {
        let declared = ["x", "y", "z"].map(str::to_owned);
        assert_eq!(choose_voters(&declared, &["a", "b", "c"], &["a", "x", "y", "z"]), declared);
        assert_eq!(choose_voters(&declared, &["a", "b", "c"], &["d", "x", "b", "c"]), ["x", "b", "c"]);
        assert_eq!(choose_voters(&declared[..1], &[], &["a", "b"]), ["a"]);
    }
}
