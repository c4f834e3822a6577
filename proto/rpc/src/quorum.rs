//! Quorum arithmetic for nodes and the CLI. During a change of voters, a quorum is a majority of both the old and the new set.

use causeway_proto::id::NodeId;

use crate::v1;

/// One set of voters, divided into those that can vote and those that cannot.
#[derive(Debug, Default)]
pub struct Tally {
    /// The voters that count towards a quorum.
    pub able: Vec<NodeId>,
    /// The other voters.
    pub unable: Vec<NodeId>,
}

impl Tally {
    /// Divides one set of voters.
    pub fn of(voters: impl IntoIterator<Item = NodeId>, is_able: impl Fn(NodeId) -> bool) -> Self {
        let (able, unable) = voters.into_iter().partition(|voter| is_able(*voter));
        Self { able, unable }
    }

    /// The tally of the set with the narrowest margin, which decides whether the able voters are a quorum.
    pub fn narrowest(sets: impl IntoIterator<Item: IntoIterator<Item = NodeId>>, is_able: impl Fn(NodeId) -> bool) -> Self {
        let tallies = sets.into_iter().map(|voters| Self::of(voters, &is_able));
        tallies.min_by_key(|tally| tally.able.len().cast_signed() - tally.unable.len().cast_signed()).unwrap_or_default()
    }

    /// Whether the able voters are a majority.
    #[must_use]
    pub const fn is_majority(&self) -> bool {
        self.able.len() > self.unable.len()
    }

    /// The size of the set.
    #[must_use]
    pub const fn total(&self) -> usize {
        self.able.len() + self.unable.len()
    }

    /// The size of a majority.
    #[must_use]
    pub const fn needed(&self) -> usize {
        self.total() / 2 + 1
    }
}

impl v1::ClusterStatus {
    /// How many more voters may fail, in the worst case, before the quorum is lost.
    #[must_use]
    pub fn failure_tolerance(&self) -> usize {
        let tally = self.tally(|_| true);
        if self.quorum { tally.able.len().saturating_sub(tally.needed()) } else { 0 }
    }

    /// Whether `node` votes, and the other available voters are not a quorum without it.
    #[must_use]
    pub fn needs_vote_of(&self, node: NodeId) -> bool {
        self.voters.contains(&node.0) && !self.tally(|voter| voter != node).is_majority()
    }

    /// Counts the available voters that `counts` accepts. Releases before 0.3.0 report only the union of the voter sets.
    fn tally(&self, counts: impl Fn(NodeId) -> bool) -> Tally {
        let sets = self.voter_sets.iter().map(|set| &set.voters).chain(self.voter_sets.is_empty().then_some(&self.voters));
        let is_able = |voter: NodeId| counts(voter) && !self.voters_unreachable.contains(&voter.0);
        Tally::narrowest(sets.map(|voters| voters.iter().copied().map(NodeId)), is_able)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn status(sets: &[&[u64]], unreachable: &[u64]) -> v1::ClusterStatus {
        v1::ClusterStatus {
            voters: Vec::from_iter(sets.concat().into_iter().collect::<BTreeSet<_>>()),
            voter_sets: sets.iter().map(|voters| v1::RaftVoterSet { voters: voters.to_vec() }).collect(),
            voters_unreachable: unreachable.to_vec(),
            quorum: true,
            ..Default::default()
        }
    }

    fn needed(status: &v1::ClusterStatus) -> Vec<u64> {
        (1..=6).filter(|node| status.needs_vote_of(NodeId(*node))).collect()
    }

    #[test]
    fn the_narrowest_voter_set_decides() {
        let growing = status(&[&[1], &[1, 2, 3]], &[]);
        assert_eq!((growing.failure_tolerance(), needed(&growing)), (0, vec![1]));
        let shrinking = status(&[&[1, 2, 3, 4, 5], &[3, 4, 5]], &[3]);
        assert_eq!((shrinking.failure_tolerance(), needed(&shrinking)), (0, vec![4, 5]));
        let replacing = status(&[&[1, 2, 3], &[1, 2, 4]], &[]);
        assert_eq!((replacing.failure_tolerance(), needed(&replacing)), (1, vec![]));
        let replacing_a_dead_voter = status(&[&[1, 2, 3], &[1, 2, 4]], &[3]);
        assert_eq!((replacing_a_dead_voter.failure_tolerance(), needed(&replacing_a_dead_voter)), (0, vec![1, 2]));
    }

    #[test]
    fn a_status_without_voter_sets_has_one_set() {
        let old = |unreachable| v1::ClusterStatus { voter_sets: Vec::new(), ..status(&[&[1, 2, 3, 4, 5]], unreachable) };
        assert_eq!((old(&[]).failure_tolerance(), needed(&old(&[]))), (2, vec![]));
        assert_eq!((old(&[1, 2]).failure_tolerance(), needed(&old(&[1, 2]))), (0, vec![3, 4, 5]));
        assert_eq!(v1::ClusterStatus { quorum: false, ..old(&[]) }.failure_tolerance(), 0);
    }
}
