//! The order of a rollout: a node that is already out of service, failing nodes, learners, voters, and the leader.

use std::collections::{BTreeMap, BTreeSet};

use causeway_proto::id::NodeId;
use causeway_rpc::naming::Named;
use causeway_rpc::reason::Reason;
use causeway_rpc::v1;
use serde::Serialize;

use crate::base::failure::Failure;
use crate::client::names::node_id_text;

/// The feature level that introduced leases (`docs/protocols/versions.md`).
const LEASES_LEVEL: u32 = 5;

/// The target of a rollout.
#[derive(Debug, Default)]
pub(super) struct Rollout {
    pub(super) to: String,
    /// The IDs of the nodes to upgrade. Empty means all.
    pub(super) only: BTreeSet<u64>,
    /// The IDs of the nodes that still need the upgrade although they report `to`, because they run another build of it.
    pub(super) other_builds: BTreeSet<u64>,
}

/// A node that the rollout applies to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Next {
    pub(super) name: String,
    pub(super) id: String,
    pub(super) region: String,
    pub(super) raft_role: String,
    pub(super) version: String,
    #[serde(skip)]
    pub(super) node: NodeId,
    #[serde(skip)]
    pub(super) verdict: v1::Verdict,
    #[serde(skip)]
    pub(super) is_heard: bool,
    /// The node is down, or a rollout has drained it.
    #[serde(skip)]
    pub(super) is_away: bool,
    /// Whether the fleet's feature level supports leases. If not, none is taken.
    #[serde(skip)]
    pub(super) takes_lease: bool,
    /// A rollout may have left the node drained: either it has a rollout's lease, or the fleet stores no leases.
    #[serde(skip)]
    pub(super) may_be_drained: bool,
}

/// Whether `version` is the requested release. The part after a `+` distinguishes builds of one release.
pub(crate) fn runs(version: &str, wanted: &str) -> bool {
    version == wanted || version.split_once('+').is_some_and(|(release, _)| release == wanted)
}

impl Rollout {
    /// The reason given for this rollout's drains and leases.
    pub(super) fn reason(&self) -> Reason<'_> {
        Reason::Rollout(&self.to)
    }

    /// The nodes that are left, in order. A node that is down is always among them: the version that it last reported says nothing about
    /// what is installed there now.
    pub(super) fn order(&self, status: &v1::ClusterStatus) -> Vec<Next> {
        let is_running = |node: &Next| node.is_heard || node.verdict >= v1::Verdict::Unverified;
        let is_current = |node: &Next| runs(&node.version, &self.to) && !self.other_builds.contains(&node.node.0);
        self.selected(status).into_iter().filter(|node| !is_running(node) || !is_current(node)).collect()
    }

    /// All nodes that the rollout applies to, in order.
    pub(super) fn selected(&self, status: &v1::ClusterStatus) -> Vec<Next> {
        let leases: BTreeMap<u64, Reason<'_>> = status.leases.iter().map(|lease| (lease.node_id, lease.reason())).collect();
        let mut left = Vec::new();
        for summary in &status.nodes {
            let Some(record) = summary.node.as_ref().filter(|record| self.selects(record)) else { continue };
            let lease = leases.get(&record.node_id).copied();
            let is_away = match lease {
                Some(reason) if summary.heard => reason == self.reason(),
                Some(reason) => reason.is_rollout(),
                // An unreachable node that seems up to date counts as down only if it is fenced, which means that the leader
                // cannot reach it either.
                None => !summary.heard && (summary.fenced || !runs(&record.version, &self.to)),
            };
            // A node in another operator's maintenance is upgraded when that has ended, or last.
            let works = !summary.heard || summary.verdict() != v1::Verdict::Failing;
            let turn =
                (!is_away, lease.is_some(), works, status.voters.contains(&record.node_id), record.node_id == status.leader);
            let next = Next {
                name: record.name.clone(),
                id: node_id_text(record.node_id),
                region: record.region.as_ref().map_or_else(String::new, |region| region.code.clone()),
                raft_role: v1::RaftRole::told(summary.role, &summary.raft_role),
                version: record.version.clone(),
                node: NodeId(record.node_id),
                verdict: summary.verdict(),
                is_heard: summary.heard,
                is_away,
                takes_lease: status.feature_level >= LEASES_LEVEL,
                may_be_drained: status.feature_level < LEASES_LEVEL || lease.is_some_and(Reason::is_rollout),
            };
            left.push((turn, next));
        }
        left.sort_by(|(one, a), (other, b)| one.cmp(other).then_with(|| a.name.cmp(&b.name)));
        left.into_iter().map(|(_, next)| next).collect()
    }

    /// Fails if a selected node shares its name: COMMAND receives a name, and could restart the wrong node.
    pub(super) fn check_names(&self, status: &v1::ClusterStatus) -> Result<(), Failure> {
        let nodes: Vec<Named<'_>> = status.nodes.iter().filter_map(Named::of).collect();
        for record in status.nodes.iter().filter_map(|summary| summary.node.as_ref()).filter(|record| self.selects(record)) {
            let namesakes: Vec<_> = nodes.iter().filter(|node| node.name == record.name).collect();
            if namesakes.len() > 1 {
                let stale = namesakes.iter().find(|node| !node.heard).map_or_else(|| "ID".to_owned(), |node| node.id.to_string());
                return Err(Failure::Usage(format!(
                    "{} nodes have the name {:?}, so COMMAND could restart the wrong one: evict the one that was replaced \
                     (`causeway node evict {stale}`), then run the rollout again",
                    namesakes.len(),
                    record.name
                )));
            }
        }
        Ok(())
    }

    fn selects(&self, record: &v1::NodeRecord) -> bool {
        self.only.is_empty() || self.only.contains(&record.node_id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes 1 to 3 are voters, and 3 is the leader. Nodes 4 and 5 only relay.
    fn fleet() -> v1::ClusterStatus {
        let node = |id: u64| {
            let record =
                v1::NodeRecord { node_id: id, name: format!("n{id}"), version: "1.0.0+abc".to_owned(), ..Default::default() };
            v1::NodeSummary { node: Some(record), heard: true, feature_level: 5, ..Default::default() }
        };
        v1::ClusterStatus {
            nodes: (1..=5).map(node).collect(),
            voters: vec![1, 2, 3],
            leader: 3,
            healthy: true,
            ..Default::default()
        }
    }

    fn rollout(only: &[u64]) -> Rollout {
        Rollout { to: "1.1.0".to_owned(), only: only.iter().copied().collect(), ..Rollout::default() }
    }

    fn names(nodes: &[Next]) -> Vec<&str> {
        nodes.iter().map(|node| &*node.name).collect()
    }

    #[test]
    fn relays_come_before_voters_and_the_leader_comes_last() {
        assert_eq!(names(&rollout(&[]).order(&fleet())), ["n4", "n5", "n1", "n2", "n3"]);
        assert_eq!(names(&rollout(&[3, 4]).order(&fleet())), ["n4", "n3"]);
    }

    #[test]
    fn whoever_runs_the_release_is_left_alone() {
        let mut fleet = fleet();
        for (node, version) in fleet.nodes.iter_mut().zip(["1.1.0", "1.1.0+def", "1.1.0-rc1", "1.1.01", "1.0.0"]) {
            node.node.as_mut().expect("a record").version = version.to_owned();
        }
        assert_eq!(names(&rollout(&[]).order(&fleet)), ["n4", "n5", "n3"]);
        let of_a_build = Rollout { to: "1.1.0+def".to_owned(), ..Rollout::default() };
        assert_eq!(names(&of_a_build.order(&fleet)), ["n4", "n5", "n1", "n3"]);
        assert_eq!(names(&Rollout { other_builds: [2].into(), ..rollout(&[1, 2]) }.order(&fleet)), ["n2"]);
    }

    #[test]
    fn what_was_begun_is_ended_first_and_the_work_of_others_is_waited_for() {
        let (mut fleet, rollout) = (fleet(), rollout(&[]));
        let lease = |node_id, why: &str| v1::Lease { node_id, why: why.to_owned(), ..Default::default() };
        fleet.leases = vec![lease(2, &rollout.reason().encode()), lease(4, "a new disk")];
        let order = rollout.order(&fleet);
        assert_eq!(names(&order), ["n2", "n5", "n1", "n3", "n4"]);
        assert!(order[0].is_away && !order[4].is_away);
        // A node went down while the command ran, in a fleet that does not support leases yet.
        fleet.leases.clear();
        fleet.nodes[0].heard = false;
        let order = rollout.order(&fleet);
        assert_eq!(names(&order), ["n1", "n4", "n5", "n2", "n3"]);
        assert!(order[0].is_away && !order[0].is_heard);
    }

    #[test]
    fn a_rollback_starts_at_the_node_that_a_rollout_left_down() {
        let (mut fleet, back) = (fleet(), Rollout { to: "1.0.0".to_owned(), ..Rollout::default() });
        let turn = |fleet: &v1::ClusterStatus| back.order(fleet).into_iter().map(|node| node.is_away).collect::<Vec<_>>();
        let lease = |why: &str| vec![v1::Lease { node_id: 4, why: why.to_owned(), ..Default::default() }];
        fleet.nodes[3].heard = false;
        assert_eq!(turn(&fleet), [false], "only this node may have lost contact with it");
        fleet.leases = lease(&rollout(&[]).reason().encode());
        assert_eq!(turn(&fleet), [true]);
        fleet.nodes[3].fenced = true;
        fleet.leases = lease("a new disk");
        assert_eq!(turn(&fleet), [false], "another operator has stopped it");
        fleet.leases.clear();
        assert_eq!(turn(&fleet), [true], "the lease has expired");
    }
}
