//! Forms the fleet, lets the declared nodes join it, evicts the nodes that are gone, and sets the Raft voters.

use anyhow::anyhow;
use causeway_proto::id::NodeId;
use causeway_rpc::v1;
use semver::Version;
use tokio::time::Instant;

use super::desired::Desired;
use super::fleet::Fleet;
use crate::base::failure::Failure;
use crate::base::output::note;
use crate::base::poll::{Polled, poll};
use crate::client::connection::DEFAULT_TIMEOUT;
use crate::operate::formation::{ASK_INTERVAL, Init};
use crate::operate::{members, tokens};

/// The fleet promotes nodes to voters by itself until it has this many.
const AUTOMATIC_VOTERS: usize = 3;
/// From this release on, a closed fleet admits the nodes that a token names, and a policy undoes no removal unasked.
const RECENT_RELEASE: (u64, u64) = (0, 7);

/// Whether all running nodes have release 0.7.0 or later.
pub(super) fn runs_recent_release(fleet: &v1::ClusterStatus) -> bool {
    let is_recent = |version: Version| (version.major, version.minor) >= RECENT_RELEASE;
    let mut running = fleet.nodes.iter().filter(|summary| summary.heard).filter_map(|summary| summary.node.as_ref());
    running.all(|node| Version::parse(&node.version).is_ok_and(is_recent))
}

/// Whether the fleet is closed, and has a node that would admit nobody if it led.
pub(super) fn refuses_approvals(fleet: &v1::ClusterStatus) -> bool {
    members::is_closed(fleet) && !runs_recent_release(fleet)
}

pub(super) fn voters(fleet: &v1::ClusterStatus) -> Vec<&str> {
    let records = fleet.nodes.iter().filter_map(|summary| summary.node.as_ref());
    records.filter(|record| fleet.voters.contains(&record.node_id)).map(|record| &*record.name).collect()
}

/// Makes the nodes of `fleet` the members. Those with a name in `absent` stay too.
pub(super) async fn settle(desired: &Desired, fleet: &Fleet, absent: &[&str]) -> Result<(), Failure> {
    let cluster = members::formed(&fleet.asked).await;
    let records = cluster.iter().flat_map(|cluster| &cluster.nodes).filter_map(|summary| summary.node.as_ref());
    let absent: Vec<&v1::NodeRecord> = records.filter(|record| absent.contains(&&*record.name)).collect();
    let names: Vec<&str> = fleet.asked.iter().map(|node| &*node.name).chain(absent.iter().map(|record| &*record.name)).collect();
    let voters = choose_voters(&desired.voters, &cluster.as_ref().map(voters).unwrap_or_default(), &names);
    let mut present = fleet.members(&voters).await?;
    for record in absent {
        present.present.insert(NodeId(record.node_id));
        present.voters.extend(voters.contains(&record.name).then_some(NodeId(record.node_id)));
    }
    if cluster.is_none() {
        let request = Init { voters, nodes: fleet.asked.len(), operator_ca_der: Vec::new(), wait: desired.wait };
        return members::provision(&fleet.asked, &present, fleet, request, true).await;
    }
    if cluster.as_ref().is_some_and(|cluster| members::is_closed(cluster) && !refuses_approvals(cluster)) {
        admit(desired, fleet).await?;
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
async fn admit(desired: &Desired, fleet: &Fleet) -> Result<(), Failure> {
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
pub(super) fn choose_voters(declared: &[String], voting: &[&str], present: &[&str]) -> Vec<String> {
    let mut chosen: Vec<String> = Vec::new();
    for name in declared.iter().map(String::as_str).chain(voting.iter().chain(present).copied()) {
        if chosen.len() < declared.len() && present.contains(&name) && chosen.iter().all(|other| other != name) {
            chosen.push(name.to_owned());
        }
    }
    // Keep the voters that the fleet has promoted by itself. If they were demoted, it would promote them again.
    let is_automatic = voting.len() == AUTOMATIC_VOTERS && chosen.iter().all(|name| voting.contains(&&**name));
    if is_automatic && voting.iter().all(|name| present.contains(name)) {
        return voting.iter().map(|name| (*name).to_owned()).collect();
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
