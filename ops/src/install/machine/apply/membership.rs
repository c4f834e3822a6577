//! Forms the fleet, evicts the nodes that are gone, and makes the declared nodes Raft voters.

use std::collections::BTreeSet;

use anyhow::anyhow;
use causeway_proto::id::NodeId;

use super::desired::Desired;
use crate::base::failure::Failure;
use crate::base::output::note;
use crate::install::machine::fleet::Fleet;
use crate::operate::formation::Init;
use crate::operate::members;

/// The fleet promotes nodes to voters by itself until it has this many.
const AUTOMATIC_VOTERS: usize = 3;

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
