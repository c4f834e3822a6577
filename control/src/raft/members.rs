//! Changes the voters and learners of the group.

use std::collections::BTreeSet;
use std::time::Duration;

use causeway_proto::id::NodeId;
use causeway_rpc::quorum::Tally;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::type_config::TypeConfigExt as _;
use openraft::{EmptyNode, RaftMetrics, ServerState};

use super::types::TypeConfig;
use super::{Consensus, NotDone, PROPOSE_TIMEOUT, not_leader, wait_failed};

/// How long new voters get to answer a heartbeat before a change of voters.
const NEW_VOTERS_TIMEOUT: Duration = Duration::from_secs(2);

impl Consensus {
    /// Admits a learner; only on the leader.
    ///
    /// # Errors
    /// [`NotDone`]. If another membership change is in progress, the error is [`NotDone::TimedOut`].
    pub(crate) async fn add_learner(&self, node: NodeId) -> Result<(), NotDone> {
        let added = tokio::time::timeout(PROPOSE_TIMEOUT, self.raft()?.add_learner(node.0, EmptyNode {}, false)).await;
        member_change(added.map_err(|_| NotDone::TimedOut)?)
    }

    /// Removes a learner; only on the leader.
    ///
    /// # Errors
    /// As [`Self::add_learner`].
    pub(crate) async fn remove_learner(&self, node: NodeId) -> Result<(), NotDone> {
        self.change_members(openraft::ChangeMembers::RemoveNodes(BTreeSet::from([node.0]))).await
    }

    /// Replaces the voters by other members; those that lose their vote stay as learners. Only on the leader.
    ///
    /// # Errors
    /// As [`Self::add_learner`], or [`NotDone::NotYet`] if the new voters do not answer.
    pub(crate) async fn change_voters(&self, voters: &BTreeSet<NodeId>) -> Result<(), NotDone> {
        self.await_entry_of_term().await?;
        self.await_answers_of(voters).await?;
        let voters = voters.iter().map(|voter| voter.0).collect();
        self.change_members(openraft::ChangeMembers::ReplaceAllVoters(voters)).await
    }

    /// Waits until a new leader has applied an entry of its own term. openraft refuses to change the members before that.
    async fn await_entry_of_term(&self) -> Result<(), NotDone> {
        let is_decided = |metrics: &RaftMetrics<TypeConfig>| {
            metrics.state != ServerState::Leader || metrics.last_applied.is_some_and(|id| id.leader_id == metrics.vote.leader_id)
        };
        let applied = self.raft()?.wait(Some(PROPOSE_TIMEOUT)).metrics(is_decided, "the leader's first entry is applied").await;
        applied.map(drop).map_err(|error| wait_failed(&error, NotDone::TimedOut))
    }

    /// Waits until a majority of `voters`, including every node that gains a vote, has answered a new heartbeat. A change of
    /// voters cannot be undone once it has begun, and nothing is committed without the new voters from then on.
    async fn await_answers_of(&self, voters: &BTreeSet<NodeId>) -> Result<(), NotDone> {
        let (raft, began) = (self.raft()?, TypeConfig::now());
        let promoted = voters - &self.group().voters;
        raft.trigger().heartbeat().await.map_err(|error| NotDone::Stopped(error.to_string()))?;
        let is_decided = |metrics: &RaftMetrics<TypeConfig>| {
            // Only a leader has heartbeats. If this node no longer leads, the change itself fails.
            metrics.heartbeat.as_ref().is_none_or(|sent| {
                let has_answered =
                    |voter: NodeId| voter.0 == metrics.id || sent.get(&voter.0).copied().flatten().is_some_and(|at| *at >= began);
                promoted.iter().copied().all(has_answered) && Tally::of(voters.iter().copied(), has_answered).is_majority()
            })
        };
        let answered = raft.wait(Some(NEW_VOTERS_TIMEOUT)).metrics(is_decided, "the new voters answer").await;
        let silent = "not all of the new voters answer the leader; nothing was changed";
        answered.map(drop).map_err(|error| wait_failed(&error, NotDone::NotYet(silent.to_owned())))
    }

    async fn change_members(&self, change: openraft::ChangeMembers<u64, EmptyNode>) -> Result<(), NotDone> {
        let changed = tokio::time::timeout(PROPOSE_TIMEOUT, self.raft()?.change_membership(change, true)).await;
        member_change(changed.map_err(|_| NotDone::TimedOut)?)
    }
}

fn member_change<T>(result: Result<T, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>) -> Result<(), NotDone> {
    match result {
        Ok(_) => Ok(()),
        Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => Err(not_leader(&forward)),
        Err(RaftError::APIError(_)) => Err(NotDone::TimedOut),
        Err(error) => Err(NotDone::Stopped(error.to_string())),
    }
}
