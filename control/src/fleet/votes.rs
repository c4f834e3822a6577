//! Decides which nodes should be Raft voters, from the leader's view of the members. The functions here do no I/O.
//!
//! The voters change one step at a time, and a majority of both the old and the new voters must be alive. Only a node that has
//! been alive and up to date for a while becomes a voter. A change that is not urgent waits until the nodes concerned have been
//! stable for longer: the *settle time*.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use causeway_proto::id::{NodeId, RegionId};

/// Maximum number of voters.
pub(super) const VOTERS_MAX: usize = 5;

/// A node must have been alive and up to date for this long before it becomes a voter.
const STEADY_TIME: Duration = Duration::from_secs(2);

/// A member of the Raft group, or an admitted node that is about to become one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Member {
    pub(super) id: NodeId,
    pub(super) name: String,
    pub(super) region: RegionId,
    pub(super) votes: bool,
    /// The node's `raft.voter_eligible` setting.
    pub(super) may_vote: bool,
    pub(super) evicted: bool,
    /// Holds a maintenance lease. Such a node keeps an existing vote, but is not given one.
    pub(super) leased: bool,
    /// Holds a lease for leaving the fleet permanently.
    pub(super) leaves: bool,
    /// Reachable from here, following the log, and not fenced.
    pub(super) alive: bool,
    /// Unusable as a voter: fenced, unreachable by any route, or not following the log.
    pub(super) lost: bool,
    /// Lost for the settle time.
    pub(super) gone: bool,
    /// Alive and up to date for [`STEADY_TIME`].
    pub(super) steady: bool,
    /// Alive and up to date for the settle time.
    pub(super) settled: bool,
}

/// The ideal number of voters: five if each can be in a different region, otherwise three if there are three nodes,
/// otherwise one.
pub(super) const fn count_for(regions: usize, nodes: usize) -> usize {
    match (regions, nodes) {
        (VOTERS_MAX.., _) => VOTERS_MAX,
        (_, 3..) => 3,
        (_, 1..) => 1,
        _ => 0,
    }
}

/// The next set of voters, or `None` if the current one should stay. The first rule that applies decides:
///
/// - An evicted voter is replaced, or else removed.
/// - A rebuilt machine takes over the vote of the dead node with the same name and region.
/// - A voter that is gone or no longer eligible is replaced if there is a candidate. Otherwise, if two of five voters are gone,
///   both are removed.
/// - With fewer than three voters, one that is leaving permanently hands over its vote first, because the others would
///   have no quorum to remove it afterwards.
/// - An even number of voters tolerates no more failures than one fewer would, so a voter is added.
/// - The number of voters grows to [`count_for`].
/// - A region with several voters gives a vote to a region that has none. `leader` keeps its vote.
pub(super) fn next_voters(members: &[Member], leader: NodeId) -> Option<BTreeSet<NodeId>> {
    let voters: Vec<&Member> = members.iter().filter(|member| member.votes).collect();
    let without = |leave: &[&Member]| -> BTreeSet<NodeId> {
        voters.iter().map(|voter| voter.id).filter(|voter| leave.iter().all(|member| member.id != *voter)).collect()
    };
    let exchange = |leaves: &Member, enters: Option<&Member>| {
        let mut next = without(&[leaves]);
        next.extend(enters.map(|member| member.id));
        next
    };
    let replaced = |voter: &&Member| Some(exchange(voter, Some(heir(members, Some(voter))?)));
    let gone: Vec<&Member> = voters.iter().copied().filter(|voter| voter.gone).collect();
    let next = if let Some(evicted) = voters.iter().find(|voter| voter.evicted) {
        exchange(evicted, heir(members, Some(evicted)))
    } else if let Some((dead, rebuilt)) = voters.iter().find_map(|voter| Some((voter, rebuilt(members, voter)?))) {
        exchange(dead, Some(rebuilt))
    } else if let Some(next) = voters.iter().filter(|voter| voter.gone || (voter.alive && !voter.may_vote)).find_map(replaced) {
        next
    } else if let Some(leaves) = voters.iter().find(|voter| voter.leaves && voters.len() < 3) {
        exchange(leaves, heir(members, Some(leaves)))
    } else if !voters.is_empty() && voters.len().is_multiple_of(2) {
        voters.iter().map(|voter| voter.id).chain([heir(members, None)?.id]).collect()
    } else if let [one, other, ..] = gone[..]
        && voters.len() == VOTERS_MAX
    {
        without(&[one, other])
    } else if voters.iter().any(|voter| !voter.alive) {
        return None;
    } else {
        grown(members).or_else(|| spread(members, leader).map(|(leaves, enters)| exchange(leaves, Some(enters))))?
    };
    let next_alive = members.iter().filter(|member| member.alive && next.contains(&member.id)).count();
    // A change that cannot reach a quorum would block all later changes.
    let alive = voters.iter().filter(|voter| voter.alive).count();
    (next_alive * 2 > next.len() && alive * 2 > voters.len()).then_some(next)
}

/// A larger set of voters, if the fleet has grown enough for one.
fn grown(members: &[Member]) -> Option<BTreeSet<NodeId>> {
    // Only settled members are candidates.
    let mut settled: Vec<Member> = members.iter().filter(|member| member.votes || member.settled).cloned().collect();
    let able: Vec<&Member> = settled.iter().filter(|member| member.votes || member.is_candidate()).collect();
    let regions: BTreeSet<RegionId> = able.iter().map(|member| member.region).collect();
    let votes = settled.iter().filter(|member| member.votes).count();
    let more = count_for(regions.len(), able.len()).checked_sub(votes).filter(|more| votes > 0 && *more > 0)?;
    for _ in 0..more {
        let heir = heir(&settled, None)?.id;
        settled.iter_mut().filter(|member| member.id == heir).for_each(|member| member.votes = true);
    }
    Some(settled.iter().filter(|member| member.votes).map(|member| member.id).collect())
}

/// A voter and its replacement, chosen so that one more region gets a vote.
fn spread(members: &[Member], leader: NodeId) -> Option<(&Member, &Member)> {
    let votes_in = |region| members.iter().filter(|member| member.votes && member.region == region).count();
    let enters = members.iter().filter(|member| member.settled && member.is_candidate() && votes_in(member.region) == 0);
    let leaves = members.iter().filter(|member| member.votes && member.id != leader && votes_in(member.region) > 1);
    let order = |member: &&Member| (member.region, member.name.clone(), member.id);
    Some((leaves.max_by_key(|member| (votes_in(member.region), order(member)))?, enters.min_by_key(order)?))
}

/// The node that replaces a lost voter on the same, rebuilt machine.
fn rebuilt<'a>(members: &'a [Member], voter: &Member) -> Option<&'a Member> {
    members.iter().find(|member| voter.lost && member.is_candidate() && is_namesake(member, voter))
}

/// The best candidate to replace `leaves`, or to become an additional voter. A node with the same name and region comes
/// first, then the region with the fewest voters.
fn heir<'a>(members: &'a [Member], leaves: Option<&Member>) -> Option<&'a Member> {
    let voters_beside = |member: &Member| {
        let staying = members.iter().filter(|other| other.votes && leaves.is_none_or(|leaves| leaves.id != other.id));
        staying.filter(|other| other.region == member.region).count()
    };
    let order = |member: &&Member| {
        let namesake = leaves.is_some_and(|leaves| is_namesake(member, leaves));
        (!namesake, voters_beside(member), member.region, member.name.clone(), member.id)
    };
    members.iter().filter(|member| member.is_candidate()).min_by_key(order)
}

impl Member {
    /// Whether this member could become a voter.
    const fn is_candidate(&self) -> bool {
        !self.votes && self.may_vote && self.steady && !self.evicted && !self.leased
    }
}

pub(super) fn is_namesake(member: &Member, other: &Member) -> bool {
    member.name == other.name && member.region == other.region
}

/// Tracks since when each node has continuously been in a set.
#[derive(Debug, Default)]
pub(super) struct Since(BTreeMap<NodeId, Instant>);

impl Since {
    /// Replaces the set with `members`. Nodes that were already in it keep their start time.
    pub(super) fn keep(&mut self, members: &BTreeSet<NodeId>, now: Instant) {
        self.0.retain(|id, _| members.contains(id));
        for id in members {
            self.0.entry(*id).or_insert(now);
        }
    }

    pub(super) fn lasts(&self, id: NodeId, time: Duration, now: Instant) -> bool {
        self.0.get(&id).is_some_and(|since| now.saturating_duration_since(*since) >= time)
    }
}

/// Tracks how long each member has been up to date or lost, as seen by the leader.
#[derive(Debug)]
pub(super) struct Steadiness {
    settle_time: Duration,
    /// Alive and up to date.
    follow: Since,
    lost: Since,
    /// A recent commit index, and when it was sampled. A member that reaches it within `DUE_AFTER` counts as up to
    /// date, however busy the fleet is.
    mark: Option<(Instant, u64)>,
    due: u64,
}

/// How long members have to replicate a committed entry. It is longer than a round trip.
const DUE_AFTER: Duration = Duration::from_millis(1000);

impl Steadiness {
    /// Creates a tracker without observations.
    pub(super) fn new(settle_time: Duration) -> Self {
        Self { settle_time, follow: Since::default(), lost: Since::default(), mark: None, due: 0 }
    }

    /// Discards all observations, because they are only valid while this node stays the leader.
    pub(super) fn forget(&mut self) {
        *self = Self::new(self.settle_time);
    }

    /// Records one observation of the group. `committed` is the commit index, `seen` has each member's ID, liveness and matched
    /// index, and `lost` lists the members that are unusable as voters.
    pub(super) fn look(&mut self, committed: u64, seen: &[(NodeId, bool, u64)], lost: &BTreeSet<NodeId>, now: Instant) {
        match self.mark {
            Some((at, _)) if now.saturating_duration_since(at) < DUE_AFTER => {}
            Some((_, marked)) => (self.due, self.mark) = (marked, Some((now, committed))),
            // No member is steady until there is an earlier commit index to compare with.
            None => (self.due, self.mark) = (u64::MAX, Some((now, committed))),
        }
        let due = self.due;
        let follow = seen.iter().filter(|(_, alive, matched)| *alive && *matched >= due).map(|(id, ..)| *id).collect();
        self.follow.keep(&follow, now);
        self.lost.keep(lost, now);
    }

    /// Whether a member has been alive and up to date for [`STEADY_TIME`].
    pub(super) fn is_steady(&self, id: NodeId, now: Instant) -> bool {
        self.follow.lasts(id, STEADY_TIME, now)
    }

    /// Whether a member has been alive and up to date for the settle time.
    pub(super) fn is_settled(&self, id: NodeId, now: Instant) -> bool {
        self.follow.lasts(id, self.settle_time.max(STEADY_TIME), now)
    }

    /// Whether a member has been lost for the settle time.
    pub(super) fn is_gone(&self, id: NodeId, now: Instant) -> bool {
        self.lost.lasts(id, self.settle_time, now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voter(id: u64, name: &str, region: u64) -> Member {
        let (id, region, name) = (NodeId(id), RegionId(region), name.to_owned());
        let (votes, may_vote, alive, steady) = (true, true, true, true);
        Member {
            id,
            name,
            region,
            votes,
            may_vote,
            evicted: false,
            leased: false,
            leaves: false,
            alive,
            lost: false,
            gone: false,
            steady,
            settled: false,
        }
    }

    fn learner(id: u64, name: &str, region: u64) -> Member {
        Member { votes: false, ..voter(id, name, region) }
    }

    fn dead(member: Member) -> Member {
        Member { alive: false, lost: true, steady: false, ..member }
    }

    fn gone(member: Member) -> Member {
        Member { gone: true, ..dead(member) }
    }

    fn settled(id: u64, name: &str, region: u64) -> Member {
        Member { settled: true, ..learner(id, name, region) }
    }

    /// The next voters, with node 1 as the leader.
    fn next(members: &[Member]) -> Option<Vec<u64>> {
        next_voters(members, NodeId(1)).map(|voters| voters.iter().map(|voter| voter.0).collect())
    }

    #[test]
    fn a_voter_that_the_others_cannot_do_without_gives_its_vote_away_before_it_leaves() {
        let leaving = || Member { leased: true, leaves: true, ..voter(1, "a1", 1) };
        let second = Some(BTreeSet::from([NodeId(2)]));
        assert_eq!(next_voters(&[leaving(), learner(2, "b1", 2)], NodeId(1)), second);
        assert_eq!(next_voters(&[leaving(), voter(2, "b1", 2)], NodeId(1)), second);
        assert_eq!(next_voters(&[leaving()], NodeId(1)), None, "there is nobody");
        let three = [leaving(), voter(2, "b1", 2), voter(3, "c1", 3), learner(4, "a2", 1)];
        assert_eq!(next_voters(&three, NodeId(2)), None, "it is kept for its successor");
    }

    #[test]
    fn nothing_changes_while_an_odd_number_votes_and_none_was_rebuilt() {
        let three = [voter(1, "a", 1), dead(voter(2, "b", 2)), voter(3, "c", 3), learner(4, "d", 4)];
        assert_eq!(next(&three), None, "a voter that is away may come back");
        assert_eq!(next(&[voter(1, "a", 1), learner(2, "b", 2), learner(3, "c", 3)]), None);
        assert_eq!(next(&[]), None);
    }

    #[test]
    fn a_rebuilt_machine_takes_the_vote_of_the_dead_node_once_it_is_steady() {
        let fleet = |rebuilt| [voter(1, "a", 1), dead(voter(2, "b", 2)), voter(3, "c", 3), rebuilt];
        assert_eq!(next(&fleet(learner(4, "b", 2))), Some(vec![1, 3, 4]));
        assert_eq!(next(&fleet(Member { steady: false, ..learner(4, "b", 2) })), None);
        assert_eq!(next(&fleet(Member { may_vote: false, ..learner(4, "b", 2) })), None);
        assert_eq!(next(&fleet(Member { leased: true, ..learner(4, "b", 2) })), None, "it is about to go");
        assert_eq!(next(&fleet(learner(4, "b", 9))), None, "a copied name in another region is another machine");
        let alive = [voter(1, "a", 1), voter(2, "b", 2), voter(3, "c", 3), learner(4, "b", 2)];
        assert_eq!(next(&alive), None, "nobody takes the vote of the living");
        let quiet = Member { alive: false, ..voter(2, "b", 2) };
        assert_eq!(next(&[voter(1, "a", 1), quiet, voter(3, "c", 3), learner(4, "b", 2)]), None, "nor of one that is late");
    }

    #[test]
    fn an_evicted_voter_is_replaced_or_leaves_and_an_even_number_is_made_odd() {
        let evicted = |member| Member { evicted: true, ..dead(member) };
        let others = [voter(1, "a", 1), evicted(voter(2, "b", 2)), voter(3, "c", 3)];
        assert_eq!(next(&others), Some(vec![1, 3]));
        let spread = [&others[..], &[learner(4, "a2", 1), learner(5, "d", 4)]].concat();
        assert_eq!(next(&spread), Some(vec![1, 3, 5]), "into a region without a voter");
        let namesake = [&spread[..], &[learner(6, "b", 2)]].concat();
        assert_eq!(next(&namesake), Some(vec![1, 3, 6]));
        let two = [voter(1, "a", 1), voter(3, "c", 3)];
        assert_eq!(next(&two), None);
        assert_eq!(next(&[&two[..], &[learner(4, "a2", 1)]].concat()), Some(vec![1, 3, 4]));
    }

    #[test]
    fn no_change_leads_to_voters_of_whom_no_majority_is_alive() {
        let evicted = Member { evicted: true, ..dead(voter(1, "a", 1)) };
        assert_eq!(next(std::slice::from_ref(&evicted)), None);
        assert_eq!(next(&[evicted.clone(), dead(voter(2, "b", 2)), voter(3, "c", 3)]), None);
        let heir = learner(4, "d", 4);
        assert_eq!(next(&[evicted, dead(voter(2, "b", 2)), voter(3, "c", 3), heir]), None, "one of three decides nothing");
    }

    #[test]
    fn a_voter_that_is_gone_or_may_not_vote_any_more_is_replaced() {
        let fleet = |second: Member| [voter(1, "a1", 1), second, voter(3, "c1", 3), learner(4, "a2", 1), learner(5, "b2", 2)];
        assert_eq!(next(&fleet(gone(voter(2, "b1", 2)))), Some(vec![1, 3, 5]), "by one of its region");
        assert_eq!(next(&fleet(Member { may_vote: false, ..voter(2, "b1", 2) })), Some(vec![1, 3, 5]));
        assert_eq!(next(&fleet(gone(voter(2, "b1", 2)))[..3]), None, "two voters are no better than three of whom one is away");
        let five = [voter(1, "a", 1), voter(2, "b", 2), voter(3, "c", 3), gone(voter(4, "d", 4)), gone(voter(5, "e", 5))];
        assert_eq!(next(&five), Some(vec![1, 2, 3]), "the next loss must not be the last");
        assert_eq!(next(&[&five[..], &[learner(6, "f", 6)]].concat()), Some(vec![1, 2, 3, 5, 6]));
    }

    #[test]
    fn voters_become_three_and_five_once_the_others_have_settled() {
        let alone = [voter(1, "a1", 1), settled(2, "a2", 1), learner(3, "b1", 2)];
        assert_eq!(next(&alone), None, "a third one has only come");
        let three = [&alone[..2], &[settled(3, "b1", 2)]].concat();
        assert_eq!(next(&three), Some(vec![1, 2, 3]));
        let four = [&three[..], &[settled(4, "c1", 3)]].concat();
        assert_eq!(next(&four), Some(vec![1, 3, 4]), "in regions of their own");
        let five =
            [voter(1, "a", 1), voter(2, "b", 2), voter(3, "c", 3), settled(4, "d", 4), settled(5, "e", 5), settled(6, "e2", 5)];
        assert_eq!(next(&five), Some(vec![1, 2, 3, 4, 5]));
        assert_eq!(
            next(&[&[voter(1, "a", 1), dead(voter(2, "b", 2)), voter(3, "c", 3)], &five[3..]].concat()),
            None,
            "first all are back"
        );
    }

    #[test]
    fn a_region_without_a_vote_gets_one_of_a_region_with_several() {
        let crowded = [voter(1, "a1", 1), voter(2, "a2", 1), voter(3, "c1", 3)];
        assert_eq!(next(&[&crowded[..], &[settled(4, "b1", 2), settled(5, "b2", 2)]].concat()), Some(vec![1, 3, 4]));
        assert_eq!(next(&[&crowded[..], &[learner(4, "b1", 2)]].concat()), None);
        assert_eq!(next(&[&crowded[..], &[settled(4, "a3", 1), settled(5, "c2", 3)]].concat()), None);
    }

    #[test]
    fn who_has_followed_for_a_while_is_steady() {
        let start = Instant::now();
        let mut steadiness = Steadiness::new(Duration::from_secs(5));
        let nobody = BTreeSet::new();
        let (quick, slow) = (NodeId(1), NodeId(2));
        for step in 0..40 {
            let now = start + Duration::from_millis(200 * step);
            let committed = 100 * step;
            // A distant node always lags a little, while the other node makes no progress.
            let seen = [(quick, true, committed.saturating_sub(300)), (slow, true, 5)];
            steadiness.look(committed, &seen, &nobody, now);
            assert!(!steadiness.is_steady(quick, now) || step >= 10, "at {step}");
        }
        let now = start + Duration::from_millis(200 * 39);
        assert!(steadiness.is_steady(quick, now) && steadiness.is_settled(quick, now) && !steadiness.is_steady(slow, now));
        let later = now + Duration::from_secs(5);
        for at in [now, later] {
            steadiness.look(3900, &[(quick, false, 3900)], &BTreeSet::from([quick]), at);
            assert!(!steadiness.is_steady(quick, at), "silence begins anew");
            assert_eq!(steadiness.is_gone(quick, at), at == later);
        }
        steadiness.look(3900, &[], &nobody, later);
        assert!(!steadiness.is_gone(quick, later));
    }
}
