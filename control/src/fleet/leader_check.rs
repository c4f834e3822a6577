//! Checks that the fleet can commit, before a change is sent to its leader.
//!
//! A change that gets no answer has an unknown outcome. One that is held back here was certainly not applied, and may be repeated.

use std::time::Duration;

use causeway_proto::id::NodeId;
use causeway_rpc::quorum::Tally;
use causeway_rpc::v1;

use super::{CALL_TIMEOUT, Fleet, PROPOSE_TIMEOUT, within};
use crate::base::peers::ChannelUse;
use crate::fleet::error::AdminError;
use crate::fleet::verdict::Reach;

/// How long a change waits for the next leader. The leader is looked up every `LEADER_POLL_INTERVAL`.
const ELECTION_MAX: Duration = Duration::from_secs(5);
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long the other voters get to store a lease. That of a node that keeps serving ends soon afterwards.
const STORE_MAX: Duration = Duration::from_secs(3);

impl Fleet {
    /// Waits for the next leader if an election is under way, because operator API clients before release 0.5.0 do not retry.
    pub(crate) async fn expect_leader(&self) {
        let election = async {
            // Followers keep naming a stopped leader until they elect the next one, so check that it can still vote.
            while self.consensus.leader().is_none_or(|leader| !self.liveness(leader).can_vote())
                && self.consensus.outage().is_none()
                && self.reachable_voters().is_majority()
            {
                tokio::time::sleep(LEADER_POLL_INTERVAL).await;
            }
        };
        // Ignore a timeout: the caller reports that there is still no leader.
        drop(tokio::time::timeout(ELECTION_MAX, election).await);
    }

    /// Checks that `leader`, which may be this node, answers over `channel` and has a quorum. A consistent read shows both, and the
    /// leaders of all releases serve it.
    ///
    /// # Errors
    /// [`AdminError::NotApplied`].
    pub(crate) async fn check_leader(&self, leader: NodeId, channel: ChannelUse) -> Result<(), AdminError> {
        if leader == self.own.id() {
            return self.consensus.ensure_linearizable().await.map_err(|_| self.no_leader());
        }
        let read = async {
            let timeout = if self.reach(leader) == Reach::Down { CALL_TIMEOUT } else { PROPOSE_TIMEOUT };
            let any_key = v1::ReadPresenceRequest { key: vec![1; 32].into(), ..Default::default() };
            within(timeout, self.client_over(leader, channel)?.read_presence(any_key)).await
        };
        // Cancelling either branch is safe, because a read changes nothing.
        let answer = tokio::select! {
            answer = read => answer,
            _ = self.consensus.leader_other_than(Some(leader)) => {
                return Err(AdminError::NotApplied("the fleet's leader has just changed: try again".to_owned()));
            }
        };
        match answer {
            Ok(_) => Ok(()),
            Err(_) if !self.reachable_voters().is_majority() => Err(self.no_leader()),
            Err(status) => Err(AdminError::NotApplied(format!(
                "nothing was changed, because the request to the leader, {}, failed: {}",
                self.name_of(leader),
                status.message()
            ))),
        }
    }

    /// The Raft status of the leader, which alone knows what each member has stored.
    pub(crate) async fn leader_status(&self) -> Result<v1::RaftStatus, tonic::Status> {
        let own = self.consensus.status();
        if own.leader_told {
            return Ok(own);
        }
        within(CALL_TIMEOUT, self.client(NodeId(own.leader))?.get_leader_status(v1::GetLeaderStatusRequest {})).await
    }

    /// Waits until the other voters have shown that they can store entries, so that they keep the quorum without this node. A
    /// voter with a full disk looks sound until its first write.
    pub(super) async fn await_other_voters(&self) -> Result<(), AdminError> {
        let (own, group) = (self.own.id(), self.consensus.group());
        if !group.voters.contains(&own) || !group.tally(|voter| voter != own).is_majority() {
            return Ok(());
        }
        let (mut needed, mut tally) = (None, group.tally(|_| false));
        let stored = async {
            loop {
                if let Ok(status) = self.leader_status().await {
                    let needed = *needed.get_or_insert(status.committed_index);
                    let has_stored =
                        |member: &v1::RaftMember, voter: NodeId| member.node_id == voter.0 && member.matched_index >= needed;
                    tally = group.tally(|voter| voter != own && status.members.iter().any(|member| has_stored(member, voter)));
                    if tally.is_majority() {
                        return;
                    }
                }
                tokio::time::sleep(LEADER_POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(STORE_MAX, stored).await.map_err(|_| {
            let behind = Vec::from_iter(tally.unable.iter().copied().filter(|voter| *voter != own));
            AdminError::Refused(format!(
                "the quorum would end with this node, because {} did not store its maintenance lease: see `causeway status`",
                self.names_of(&behind)
            ))
        })
    }

    /// The voters that are reachable and run Raft.
    fn reachable_voters(&self) -> Tally {
        self.consensus.group().tally(|voter| self.reach(voter) == Reach::Direct && self.liveness(voter).can_vote())
    }

    /// The error for a change that no leader has received.
    pub(super) fn no_leader(&self) -> AdminError {
        let tally = self.reachable_voters();
        let elsewhere = self.leader_elsewhere().map(|leader| self.name_of(leader));
        if let Some(outage) = self.consensus.outage() {
            let instead = elsewhere.map(|leader| format!(". Meanwhile, run the command at {leader}")).unwrap_or_default();
            return AdminError::Unavailable(format!("nothing was changed, because this node {outage}{instead}"));
        }
        if tally.total() == 0 {
            return AdminError::Unavailable("this node has not joined a fleet yet".to_owned());
        }
        AdminError::NotApplied(if tally.is_majority() {
            "the fleet has no leader at the moment: try again".to_owned()
        } else if let Some(leader) = elsewhere {
            format!("this node cannot connect to the leader: run the command at {leader}")
        } else {
            format!(
                "the fleet has no quorum and cannot be changed: {} of its {} voters are available, and {} are needed; start \
                 these voters first: {}. If they are gone permanently, run `causeway raft recover`",
                tally.able.len(),
                tally.total(),
                tally.needed(),
                self.directory.nodes().typed(tally.unable.iter())
            )
        })
    }
}
