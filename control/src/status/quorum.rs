//! Findings about Raft as a whole: a lost quorum, and a fleet that has split.

use causeway_proto::checks::{Code, Finding};

use super::{Seen, Status};
use crate::raft::Group;

impl Status {
    /// Nodes that have evicted each other never talk, so neither side can tell that the other is newer.
    pub(super) fn split_fleet(&self) -> Option<String> {
        let rivals = self.fleet.joining.rivals();
        (!rivals.is_empty()).then(|| {
            format!(
                "the fleet has split in two: this node is evicted at {}, which is not a member here. Keep one side, and restart the nodes of the other with empty data directories",
                rivals.join(", ")
            )
        })
    }

    /// A node that has stored a fleet's recovery, but none of its state, cannot follow the log of another fleet.
    pub(super) fn replaced_fleet(&self) -> Option<String> {
        let (history, nodes) = (self.fleet.consensus.history(), self.fleet.directory.nodes());
        if history.id.is_none() || !self.fleet_id().is_empty() {
            return None;
        }
        let mut fleets = nodes.others().filter_map(|node| Some(self.fleet.report_of(node.id())?.condition.fleet_id.clone()));
        let other = fleets.find(|fleet_id| !fleet_id.is_empty() && *fleet_id != history.fleet_id)?;
        Some(format!(
            "this node had begun to join the fleet {}, but its peers are in {other}: restart it with an empty data directory",
            history.fleet_id
        ))
    }

    pub(super) fn quorum_problem(&self, seen: &Seen) -> Option<Finding> {
        let Group { voters, stopped, .. } = &seen.group;
        if voters.is_empty() || seen.quorum || stopped.is_some() {
            return None;
        }
        let tally = seen.group.tally(|voter| self.fleet.can_vote(voter));
        let elsewhere = self.fleet.leader_elsewhere();
        let message = match elsewhere {
            Some(leader) => format!(
                "this node is not connected with the leader, {}: its settings and DERP map may be stale",
                self.fleet.name_of(leader)
            ),
            None if tally.is_majority() => {
                "Raft has no leader at the moment: membership, settings and the DERP map are frozen".to_owned()
            }
            None => {
                let remedy = if self.wrong_mesh_key().is_some() {
                    "Fix the mesh key first"
                } else {
                    "Nodes that reach each other keep relaying. Start or repair the voters; if they are gone permanently, see `causeway raft recover`"
                };
                let changing = seen
                    .group
                    .unfinished_voters()
                    .map(|_| ", and a change of voters needs a majority of both the old and the new");
                format!(
                    "Raft has no quorum ({} of {} voters are unavailable{}): membership, settings and the DERP map are frozen. {remedy}",
                    tally.unable.len(),
                    tally.total(),
                    changing.unwrap_or_default()
                )
            }
        };
        Some(if elsewhere.is_some() {
            Code::LeaderUnreachable.of_node(self.own(), message)
        } else {
            Code::NoQuorum.of_fleet(message)
        })
    }
}
