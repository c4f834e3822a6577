//! The leader and members of the Raft group, and the quorum calculation.

use std::collections::BTreeSet;
use std::time::Duration;

use causeway_proto::id::NodeId;
use causeway_rpc::quorum::Tally;

/// A leader that no quorum has acknowledged for this long has lost its quorum, or is about to.
const QUORUM_ACK_AGE_MAX: Duration = Duration::from_secs(5);

/// The leader and members of the Raft group at one point in time.
#[derive(Debug, Clone)]
pub(crate) struct Group {
    pub(crate) leader: Option<NodeId>,
    /// Whether this node is the leader.
    pub(crate) leads: bool,
    pub(crate) term: u64,
    /// The union of the `voter_sets`. Empty before the group is created or joined.
    pub(crate) voters: BTreeSet<NodeId>,
    /// The sets of voters. A quorum needs a majority of each set. There are two during a change of voters: the old and the new.
    pub(crate) voter_sets: Vec<BTreeSet<NodeId>>,
    /// Voters and learners.
    pub(crate) members: BTreeSet<NodeId>,
    /// On the leader, the time since a quorum last acknowledged it.
    pub(crate) quorum_ack_age: Option<Duration>,
    /// Why Raft has stopped on this node, if it has.
    pub(crate) stopped: Option<String>,
}

impl Group {
    /// On the leader: whether a quorum has acknowledged it recently.
    pub(crate) fn is_acknowledged(&self) -> bool {
        self.quorum_ack_age.is_some_and(|age| age <= QUORUM_ACK_AGE_MAX)
    }

    /// Counts the voters for which `is_able` holds, in the voter set with the narrowest margin. That set decides whether they
    /// form a quorum.
    pub(crate) fn tally(&self, is_able: impl Fn(NodeId) -> bool) -> Tally {
        Tally::narrowest(self.voter_sets.iter().map(|voters| voters.iter().copied()), is_able)
    }

    /// The new voters, while a change of voters is unfinished.
    pub(crate) fn unfinished_voters(&self) -> Option<&BTreeSet<NodeId>> {
        self.voter_sets.iter().skip(1).next_back()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_quorum(voter_sets: &[&[u64]], able: &[u64]) -> bool {
        let voter_sets: Vec<BTreeSet<NodeId>> = voter_sets.iter().map(|set| set.iter().copied().map(NodeId).collect()).collect();
        let voters: BTreeSet<NodeId> = voter_sets.iter().flatten().copied().collect();
        let members = voters.clone();
        let group =
            Group { leader: None, leads: false, term: 1, voters, voter_sets, members, quorum_ack_age: None, stopped: None };
        group.tally(|voter| able.contains(&voter.0)).is_majority()
    }

    #[test]
    fn a_quorum_is_a_majority_of_the_old_and_of_the_new_voters() {
        assert!(!is_quorum(&[], &[]));
        assert!(is_quorum(&[&[1, 2, 3]], &[1, 3]));
        assert!(!is_quorum(&[&[1, 2]], &[1]));
        assert!(!is_quorum(&[&[1, 2, 3, 4, 5], &[3, 4, 5]], &[1, 2, 5]), "a majority of all, but not of the new");
        assert!(is_quorum(&[&[1, 2, 3], &[1, 2, 4]], &[1, 2]), "a majority of each, but not of all");
    }
}
