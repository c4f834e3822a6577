//! Moves leadership to the voter that is connected with the most members. Replication needs the leader to dial a member, and proposals need
//! the member to dial the leader.

use std::sync::Arc;
use std::time::Duration;

use causeway_proto::id::NodeId;
use tokio_util::sync::CancellationToken;

use super::votes::Since;
use super::{Fleet, now};
use crate::base::reports::routes::connected_with;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Another voter must be better connected for this long, so that a restart or a flapping link causes no election.
const ADVANTAGE_MIN: Duration = Duration::from_secs(4);
/// Time limit for a leadership transfer. After it, an election takes place as if the leader had died.
pub(crate) const HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) async fn keep_leader_connected(fleet: Arc<Fleet>, cancel: CancellationToken) {
    let work = async {
        let mut better_since = Since::default();
        loop {
            fleet.ticker.tick(CHECK_INTERVAL).await;
            let better = if fleet.consensus.is_leader() { fleet.better_connected_voters() } else { Vec::new() };
            better_since.keep(&better.iter().copied().collect(), now());
            if let Some(heir) = better.into_iter().find(|voter| better_since.lasts(*voter, ADVANTAGE_MIN, now())) {
                tracing::info!(%heir, "transferring leadership to a voter that is better able to lead");
                drop(tokio::time::timeout(HANDOVER_TIMEOUT, fleet.consensus.hand_over_to(heir)).await);
                better_since = Since::default();
            }
        }
    };
    cancel.run_until_cancelled(work).await;
}

impl Fleet {
    /// The voters that could win an election and are connected with more members than this node, the best first.
    fn better_connected_voters(&self) -> Vec<NodeId> {
        let (group, links) = (self.consensus.group(), self.links());
        let score = |node: NodeId| connected_with(node, &links).filter(|peer| group.members.contains(peer)).count();
        let could_win = |voter: NodeId| {
            let dials = |peer: NodeId| links.get(&voter).is_some_and(|dialled| dialled.contains(&peer));
            self.liveness(voter).is_available()
                && group.tally(|peer| peer == voter || (dials(peer) && self.liveness(peer).can_vote())).is_majority()
        };
        // openraft lets a leader that is no longer a voter keep leading. That happens if it was the only voter when it was
        // drained, so that it had no successor yet.
        let is_leaving = !group.voters.contains(&self.own.id()) && self.leases().contains_key(&self.own.id());
        // A leader whose disk has stalled would stay the leader, because heartbeats need no sync. A score of 0 makes it hand
        // over.
        let own_score = if is_leaving || self.consensus.is_disk_stalled() { 0 } else { score(self.own.id()) };
        let mut better: Vec<NodeId> =
            group.voters.iter().copied().filter(|voter| score(*voter) > own_score && could_win(*voter)).collect();
        better.sort_by_key(|voter| std::cmp::Reverse(score(*voter)));
        better
    }

    /// The voter that should take over when this node shuts down as leader: the available one with the longest log.
    pub(crate) fn heir_of_leadership(&self) -> Option<NodeId> {
        let status = self.consensus.status();
        let others = status.members.iter().filter(|member| member.voter && NodeId(member.node_id) != self.own.id());
        let available = others.filter(|member| self.liveness(NodeId(member.node_id)).is_available());
        let furthest = available.max_by_key(|member| member.matched_index).map(|member| NodeId(member.node_id));
        furthest.filter(|_| self.consensus.is_leader())
    }
}
