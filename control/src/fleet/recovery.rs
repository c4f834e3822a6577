//! Implements `causeway raft recover`, which restores a lost quorum: checks that a recovery is needed and safe on this node,
//! explains what it loses, and starts it.
//!
//! The mechanism is in [`history`](crate::raft::history).

use std::time::Duration;

use causeway_proto::id::NodeId;
use causeway_rpc::v1;
use causeway_rpc::wire::peer::Progress;

use super::leases::SILENCE_MAX;
use super::{Fleet, now};
use crate::base::reports::DialError;
use crate::fleet::error::AdminError;
use crate::fleet::verdict::Reach;
use crate::raft::Group;
use crate::raft::history::log_id;

/// Time limit for a recovery, which reads the log once and commits a few entries as the only voter.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(8);
/// Minimum uptime before a recovery is allowed. By then the node has read its log, and has had a report from every peer that can
/// reach it.
const UPTIME_MIN: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Fleet {
    /// Makes this node the only voter, and evicts the voters that are down. Returns the evicted voters.
    ///
    /// # Errors
    /// [`AdminError::Refused`] if that is not needed, another node should do it, or its cost is not `accepted`.
    pub(crate) fn recover(&self, accepted: bool) -> Result<Vec<NodeId>, AdminError> {
        if let Some(reason) = self.objection_to_recovery() {
            return Err(AdminError::Refused(reason));
        }
        let voters = self.consensus.group().voters;
        let lost: Vec<NodeId> = voters.iter().copied().filter(|voter| self.reach(*voter) == Reach::Down).collect();
        if !accepted && self.is_stranded() {
            return Err(AdminError::Refused(
                "the fleet has split. This node can continue as the only voter, and the nodes of the other side then follow it. Changes that \
                 only they have stored are lost, and voters that are down are removed. To proceed, add --accept-loss"
                    .to_owned(),
            ));
        }
        if !accepted {
            let unable: Vec<NodeId> = voters.into_iter().filter(|voter| !self.liveness(*voter).can_vote()).collect();
            return Err(AdminError::Refused(format!(
                "quorum is lost: {} cannot vote. If you can start or repair them, do that instead, and nothing is lost. Otherwise this node, \
                 which has the longest log of those that it reaches, can continue as the only voter. Changes that only the others had stored \
                 are then lost, and voters that are down are removed. If they are only cut off from this node, the fleet splits. To proceed, \
                 add --accept-loss",
                self.names_of(&unable)
            )));
        }
        self.consensus
            .recover(&lost)
            .map_err(|error| AdminError::Unavailable(format!("failed to store the recovery: {error}")))?;
        Ok(lost)
    }

    /// Finds, by name or ID, a voter that a recovery removed. Such a voter may still connect until it is evicted explicitly.
    pub(crate) fn find_given_up(&self, name_or_id: &str) -> Option<NodeId> {
        self.consensus.machine().read(|state| {
            let has_name = |record: &v1::NodeRecord| record.name == name_or_id;
            let is_meant = |id: &NodeId| {
                id.to_string() == name_or_id
                    || (state.fleet.evicted.get(id).is_some_and(has_name) && !state.fleet.nodes.values().any(has_name))
            };
            state.fleet.given_up.iter().copied().find(is_meant)
        })
    }

    /// Whether too many voters are down for an election.
    pub(crate) fn is_majority_down(&self) -> bool {
        let group = self.consensus.group();
        !group.voters.is_empty() && !group.tally(|voter| self.reach(voter) > Reach::Down).is_majority()
    }

    /// Whether the leader's log has forked from this node's. A recovery on this node makes the fleet continue with this node's
    /// log.
    fn is_stranded(&self) -> bool {
        self.consensus.given_up_by().is_some() || self.consensus.leader_behind().is_some()
    }

    /// The voters that are down for maintenance, if their return would restore quorum. There is no leader to end their leases, so each
    /// node applies the time limit itself.
    pub(crate) fn awaited_voters(&self, group: &Group) -> Vec<NodeId> {
        let leases = self.leases();
        let is_awaited = |voter: NodeId| {
            leases.get(&voter).is_some_and(|lease| !lease.reason().is_permanent())
                && self.reach(voter) == Reach::Down
                // If another node answers at its address, the machine was rebuilt.
                && self.dial_failure(voter).is_none_or(|(error, since)| now() - since < SILENCE_MAX && !matches!(error, DialError::WrongNode { .. }))
        };
        let suffice = group.tally(|voter| self.liveness(voter).can_vote() || is_awaited(voter)).is_majority();
        group.voters.iter().copied().filter(|voter| suffice && is_awaited(*voter)).collect()
    }

    fn objection_to_recovery(&self) -> Option<String> {
        let (group, peers) = (self.consensus.group(), self.peers_in_history());
        let (is_given_up, is_stranded) = (self.consensus.given_up_by().is_some(), self.is_stranded());
        if self.fleet_id().is_empty() {
            return Some("this node is in no fleet yet: `causeway cluster init` forms one".to_owned());
        }
        if self.consensus.is_changing_history() && !is_given_up {
            return Some("there is nothing to recover: a recovery is in progress".to_owned());
        }
        if !is_stranded
            && (group.tally(|voter| self.liveness(voter).can_vote()).is_majority() || self.leader_elsewhere().is_some())
        {
            return Some(format!(
                "there is nothing to recover: a majority of the voters ({}) is running. If they have no leader, `causeway cluster status` shows which links fail",
                self.names_of(&group.voters.into_iter().collect::<Vec<_>>())
            ));
        }
        let awaited = self.awaited_voters(&group);
        if !awaited.is_empty() && !is_stranded {
            return Some(format!(
                "{} is in maintenance, and quorum returns with it: start it. If it is gone permanently, its lease ends once it has been unreachable for {} min",
                self.names_of(&awaited),
                SILENCE_MAX.as_secs() / 60
            ));
        }
        if let Some(reason) = group.stopped.filter(|_| !is_given_up || self.consensus.is_damaged()) {
            return Some(format!("Raft is not running on this node ({reason}): repair it, or recover on another node"));
        }
        if self.consensus.is_disk_stalled() {
            return Some("a sync of this node's disk does not finish: repair it, or recover on another node".to_owned());
        }
        if self.consensus.awaits_log() {
            return Some("this node has not yet received the log: recover on another node".to_owned());
        }
        if let Some((node, error)) = self.members_with_other_key().into_iter().find(|(node, _)| group.voters.contains(node)) {
            return Some(format!(
                "the voter {} is not lost ({error}): if its server was reinstalled, this node may have the only copy of the fleet's \
                 key. Stop the new node there (`systemctl stop causeway`), {}. If this node has missed a key rotation instead, keep \
                 a copy of its key, put the fleet's key into `mesh_key_file`, and reload",
                self.name_of(node),
                self.steps_to_replace_voters()
            ));
        }
        if self.ticker.elapsed() < UPTIME_MIN {
            return Some("this node has only just started: try again in a few seconds".to_owned());
        }
        let nodes = self.directory.nodes();
        // A node's report can arrive before the first connection to it has either succeeded or failed.
        let is_known = |node| self.has_been_tried(node) && (self.reach(node) > Reach::Down || self.dial_failure(node).is_some());
        if let Some(node) = nodes.others().find(|node| node.admitted && !is_known(node.id())) {
            return Some(format!("the state of {} is not known yet: try again in a few seconds", self.name_of(node.id())));
        }
        // A voter that a recovery removed has closed its log and reports only its commit index, so compare that too.
        let extent = |progress: &Progress| {
            (progress.in_history, progress.last_log.map(log_id), is_given_up.then_some(progress.committed_index))
        };
        let able = peers.iter().filter(|peer| {
            if is_stranded {
                (peer.condition.given_up || peer.condition.ahead_of_leader) && self.reach(peer.node) > Reach::Down
            } else {
                self.liveness(peer.node).can_vote()
            }
        });
        let best = able
            .max_by_key(|peer| extent(&peer.progress))
            .filter(|best| extent(&best.progress) > extent(&self.consensus.progress()))?;
        Some(format!("{} has a longer log than this node: run `causeway raft recover` there", self.name_of(best.node)))
    }

    /// Waits until a recovery that [`Self::recover`] began has given the fleet a leader.
    ///
    /// # Errors
    /// [`AdminError::TimedOut`], with the cause if Raft did not restart.
    pub(crate) async fn await_recovery(&self) -> Result<(), AdminError> {
        let elected = async {
            while self.consensus.leader().is_none() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(RECOVERY_TIMEOUT, elected).await.map_err(|_| {
            let cause = self.consensus.group().stopped.unwrap_or_else(|| "there is no leader yet".to_owned());
            AdminError::TimedOut(format!("the recovery has begun but not finished: {cause}. Check `causeway cluster status`"))
        })
    }
}
