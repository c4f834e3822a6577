//! Orders the claims on a key. The order depends only on the valid claims and the observer, never on their order of arrival.
//!
//! A local connection that is known to be alive precedes all claims. The router applies that rule.

use std::fmt;

use causeway_proto::id::{Epoch, NodeId};
use causeway_proto::presence::Rank;

/// Whether an owner's claims are valid at this node, and why (`docs/protocols/presence.md`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Validity {
    /// This node's own claims.
    Own,
    /// The owner's watch stream is live here, in its highest known epoch.
    Live,
    /// As [`Self::Live`], but a heartbeat is overdue: the owner may have just stalled.
    Late,
    /// This peer, whose stream is live here, has a live stream from the owner or a route to it.
    Vouched(NodeId),
    /// Raft has not fenced the owner, whose stream has never been live here in this epoch, or whose packet link works anyway.
    Unfenced,
    /// The owner's stream was live here but has failed, and no peer reaches the owner.
    Lost,
    /// Raft has fenced the epoch.
    Fenced,
    /// The owner has left the fleet permanently.
    Evicted,
}

impl Validity {
    /// Whether the owner's claims are valid.
    #[must_use]
    pub const fn is_valid(self) -> bool {
        !matches!(self, Self::Lost | Self::Fenced | Self::Evicted)
    }

    /// Whether the owner is this node or its watch stream is live here.
    #[must_use]
    pub const fn is_live(self) -> bool {
        matches!(self, Self::Own) || self.is_heard()
    }

    /// Whether the owner's watch stream is live here.
    #[must_use]
    pub const fn is_heard(self) -> bool {
        matches!(self, Self::Live | Self::Late)
    }
}

impl fmt::Display for Validity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Own => f.write_str("own client"),
            Self::Live => f.write_str("heard from directly"),
            Self::Late => f.write_str("heard from directly, its heartbeat late"),
            Self::Vouched(peer) => write!(f, "reachable through {peer}"),
            Self::Unfenced => f.write_str("known from Raft, not fenced, not yet connected"),
            Self::Lost => f.write_str("not valid: watch stream lost, and no route through another node"),
            Self::Fenced => f.write_str("not valid: fenced by Raft"),
            Self::Evicted => f.write_str("not valid: evicted from the fleet"),
        }
    }
}

/// A claim as an observer sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Candidate {
    /// The claiming node.
    pub node: NodeId,
    /// When and by which node the claim was made.
    pub rank: Rank,
    /// Whether the client has marked this connection as its home.
    pub home: bool,
    /// Whether the client is connected to an upstream derper that the node watches, instead of to the node.
    pub behind_derper: bool,
    /// The owner's epoch.
    pub epoch: Epoch,
    /// Whether the claim is valid, and why.
    pub validity: Validity,
    /// Whether the owner is in the observer's region.
    pub own_region: bool,
    /// Whether the claim is hidden because its owner sent a Stale frame for it. It stays hidden until the owner's log advances.
    pub hidden: bool,
}

/// The sort key of a claim. The greatest is preferred.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Preference {
    usable: bool,
    on_time: bool,
    direct: bool,
    own: bool,
    live: bool,
    own_region: bool,
    home: bool,
    rank: Rank,
}

impl Candidate {
    /// Whether the router may choose this claim.
    #[must_use]
    pub const fn is_usable(&self) -> bool {
        self.validity.is_valid() && !self.hidden
    }

    /// The sort key among the claims on one key. In order of precedence: usable, no overdue heartbeat, not behind a derper, this
    /// node's own, live stream, own region, home, highest rank.
    #[must_use]
    pub fn preference(&self) -> Preference {
        Preference {
            usable: self.is_usable(),
            on_time: self.validity != Validity::Late,
            direct: !self.behind_derper,
            own: self.validity == Validity::Own,
            live: self.validity.is_live(),
            own_region: self.own_region,
            home: self.home,
            rank: self.rank,
        }
    }

    /// Describes the claim's validity and preference for operators.
    #[must_use]
    pub fn why(&self) -> String {
        let mut why = self.validity.to_string();
        for (holds, words) in [
            (self.behind_derper, "behind a stock derper"),
            (self.own_region, "own region"),
            (self.home, "home"),
            (self.hidden, "hidden by a stale notice"),
        ] {
            if holds {
                why.push_str(", ");
                why.push_str(words);
            }
        }
        why
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use proptest::prelude::*;

    use super::*;

    fn candidate() -> impl Strategy<Value = Candidate> {
        let validity = prop::sample::select(vec![
            Validity::Live,
            Validity::Late,
            Validity::Vouched(NodeId(9)),
            Validity::Unfenced,
            Validity::Lost,
            Validity::Fenced,
            Validity::Evicted,
        ]);
        (0u64..6, 0u64..4, validity, any::<[bool; 4]>()).prop_map(|(node, clock_us, validity, flags)| {
            let [home, behind_derper, own_region, hidden] = flags;
            Candidate {
                node: NodeId(node),
                rank: Rank { clock_us, node: NodeId(node) },
                home,
                behind_derper,
                epoch: Epoch(1),
                validity,
                own_region,
                hidden,
            }
        })
    }

    /// Whether `a` precedes `b`, by the documented rules applied one at a time.
    fn before(a: &Candidate, b: &Candidate) -> bool {
        let rules: [fn(&Candidate) -> bool; 6] = [
            Candidate::is_usable,
            |claim| claim.validity != Validity::Late,
            |claim| !claim.behind_derper,
            |claim| claim.validity.is_live(),
            |claim| claim.own_region,
            |claim| claim.home,
        ];
        for rule in rules {
            if rule(a) != rule(b) {
                return rule(a);
            }
        }
        a.rank > b.rank
    }

    proptest! {
        #[test]
        fn the_preferred_claim_is_the_one_the_rules_name_whatever_the_order(
            candidates in prop::collection::vec(candidate(), 1..8),
            rotate in any::<prop::sample::Index>(),
        ) {
            let best = candidates.iter().max_by_key(|claim| claim.preference()).unwrap();
            prop_assert!(candidates.iter().all(|other| !before(other, best)));
            let mut rotated = candidates.clone();
            rotated.rotate_left(rotate.index(candidates.len()));
            rotated.reverse();
            let again = rotated.iter().max_by_key(|claim| claim.preference()).unwrap();
            prop_assert_eq!(best.preference(), again.preference());
        }
    }

    #[test]
    fn an_own_claim_comes_first_and_reasons_are_words() {
        let other = Candidate {
            node: NodeId(2),
            rank: Rank { clock_us: 9, node: NodeId(2) },
            home: true,
            behind_derper: false,
            epoch: Epoch(1),
            validity: Validity::Live,
            own_region: true,
            hidden: false,
        };
        let own = Candidate { validity: Validity::Own, home: false, rank: Rank::default(), ..other };
        assert!(own.preference() > other.preference());
        assert_eq!(other.why(), "heard from directly, own region, home");
        let vouched = Candidate { validity: Validity::Vouched(NodeId(0xab)), own_region: false, hidden: true, ..other };
        assert_eq!(vouched.why(), "reachable through 00000000000000ab, home, hidden by a stale notice");
    }
}
