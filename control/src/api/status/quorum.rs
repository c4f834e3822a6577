//! Builds the `cluster status` finding that explains a missing Raft leader or quorum, and its remedy.

use causeway_proto::checks::{Code, Finding};

use super::{Seen, Status};
use crate::raft::{Group, IF_NO_LOG_IS_LEFT};

impl Status {
    pub(super) fn quorum_problem(&self, seen: &Seen) -> Option<Finding> {
        let Group { voters, stopped, .. } = &seen.group;
        let awaits_log = self.fleet.consensus.awaits_log();
        if (voters.is_empty() && !awaits_log) || seen.quorum || stopped.is_some() {
            return None;
        }
        let tally = seen.group.tally(|voter| self.fleet.liveness(voter).can_vote());
        let elsewhere = self.fleet.leader_elsewhere();
        let awaited = self.fleet.awaited_voters(&seen.group);
        let is_planned = !tally.is_majority() && tally.unable.iter().all(|voter| awaited.contains(voter));
        if elsewhere.is_none()
            && is_planned
            && let Some(voter) = awaited.first()
        {
            let message = format!(
                "Raft has no quorum while {} is in maintenance: membership, settings and the DERP map are frozen until it is back",
                self.fleet.names_of(&awaited)
            );
            return Some(Code::NodeMaintenance.of_node(*voter, message));
        }
        let message = match elsewhere {
            Some(leader) => format!(
                "this node is not connected with the leader, {}: its settings and DERP map may be stale",
                self.fleet.name_of(leader)
            ),
            None if awaits_log => format!(
                "this node needs a leader to send it the Raft log: start the voters, or recover on a node that has a log. {IF_NO_LOG_IS_LEFT}"
            ),
            None if tally.is_majority() => {
                "Raft has no leader at the moment: membership, settings and the DERP map are frozen".to_owned()
            }
            None => {
                let remedy = if self.wrong_mesh_key().is_some() {
                    "Resolve the finding about the mesh key first"
                } else if !awaited.is_empty() {
                    "Nodes that reach each other keep relaying. Start the voter that is in maintenance"
                } else if self.cut_off().iter().any(|node| voters.contains(node)) {
                    "Nodes that reach each other keep relaying. Repair the mesh connection to the voters that are running; `causeway raft recover` would split the fleet"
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
