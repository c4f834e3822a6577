//! `raft recover`: when it is needed, where it is safe, and what it costs. [`history`](crate::raft::history) has the mechanism.

use std::time::Duration;

use causeway_proto::id::NodeId;
use causeway_rpc::wire::peer::Progress;

use super::Fleet;
use crate::error::AdminError;
use crate::raft::history::log_id;

/// A recovery reads the log once, and commits a few entries alone.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(8);
/// A node that has run for this long has read its log, and has had a report from every peer that can reach it.
const UPTIME_MIN: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Fleet {
    /// Makes this node the only voter, and evicts the voters that are down. Returns those.
    ///
    /// # Errors
    /// [`AdminError::Refused`] if that is not needed, another node should do it, or its cost is not `accepted`.
    pub(crate) fn recover(&self, accepted: bool) -> Result<Vec<NodeId>, AdminError> {
        if let Some(reason) = self.objection_to_recovery() {
            return Err(AdminError::Refused(reason));
        }
        let voters = self.consensus.group().voters;
        let lost: Vec<NodeId> = voters.iter().copied().filter(|voter| !self.is_running(*voter)).collect();
        if !accepted {
            let unable: Vec<NodeId> = voters.into_iter().filter(|voter| !self.can_vote(*voter)).collect();
            return Err(AdminError::Refused(format!(
                "quorum is lost: {} cannot vote. If you can start or repair them, do that instead, and nothing is lost. Otherwise this node, \
                 which has the longest log of those that it reaches, can continue as the only voter. Changes that only the others had stored \
                 are then lost, and voters that are down are evicted: they can return only with empty data directories. To proceed, add \
                 --accept-loss",
                self.names_of(&unable)
            )));
        }
        self.consensus
            .recover(&lost)
            .map_err(|error| AdminError::Unavailable(format!("failed to store the recovery: {error}")))?;
        Ok(lost)
    }

    fn objection_to_recovery(&self) -> Option<String> {
        let (group, peers) = (self.consensus.group(), self.peers_in_history());
        if self.fleet_id().is_empty() {
            return Some("this node is in no fleet yet: `causeway cluster init` forms one".to_owned());
        }
        if self.consensus.is_changing_history() {
            return Some("there is nothing to recover: a recovery is in progress".to_owned());
        }
        if group.tally(|voter| self.can_vote(voter)).is_majority() || self.leader_elsewhere().is_some() {
            return Some(format!(
                "there is nothing to recover: a majority of the voters ({}) is running. If they have no leader, `causeway cluster status` shows which links fail",
                self.names_of(&group.voters.into_iter().collect::<Vec<_>>())
            ));
        }
        if let Some(reason) = group.stopped {
            return Some(format!("Raft is not running on this node ({reason}): repair it, or recover on another node"));
        }
        if self.consensus.is_rebuilding() {
            return Some("this node has not yet received the log of the last recovery: recover on another node".to_owned());
        }
        if let Some((node, error)) = self.members_with_other_key().into_iter().find(|(node, _)| group.voters.contains(node)) {
            return Some(format!(
                "the voter {} is not lost ({error}): install the fleet's mesh key on this node",
                self.name_of(node)
            ));
        }
        if self.ticker.elapsed() < UPTIME_MIN {
            return Some("this node has only just started: try again in a few seconds".to_owned());
        }
        let nodes = self.directory.nodes();
        // A node's report can arrive before the first connection to it has either succeeded or failed.
        let is_known = |node| self.has_been_tried(node) && (self.is_running(node) || self.dial_failure(node).is_some());
        if let Some(node) = nodes.others().find(|node| node.admitted && !is_known(node.id())) {
            return Some(format!("the state of {} is not known yet: try again in a few seconds", self.name_of(node.id())));
        }
        let extent = |progress: &Progress| (progress.in_history, progress.last_log.map(log_id));
        let able = peers.iter().filter(|peer| self.can_vote(peer.node));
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
