//! Decides how this node reacts when a peer presents a fleet ID, a branch of the Raft log (a history), or the claim that this
//! node is evicted. Only [`decide`] concludes that this node is evicted.

use causeway_proto::id::NodeId;
use causeway_rpc::wire::peer::History;

use super::Fleet;
use crate::fleet::error::Fatal;
use crate::raft::history::{Branch, HistoryId};

/// The node that decides.
#[derive(Debug, Clone, Copy)]
struct Local<'a> {
    id: NodeId,
    /// Empty if it is in no fleet.
    fleet_id: &'a str,
    /// The newest history that this node has seen.
    history: HistoryId,
}

/// A peer's status according to this node's replicated state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Standing {
    /// A member of the fleet, or this node itself when the information comes from its own Raft log.
    Member,
    /// Holds the mesh key, but is not admitted.
    Stranger,
    /// A voter that a recovery from lost quorum removed.
    GivenUp,
    /// Evicted explicitly, not merely removed by a recovery.
    Evicted,
}

/// What a peer presents.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Presented<'a> {
    /// Its fleet ID, which is empty if it is in no fleet.
    Fleet(&'a str),
    /// The peer's fleet ID, if its fleet takes precedence over this node's when the two are merged.
    PrevailingFleet(&'a str),
    History(&'a History),
    /// It has evicted this node.
    Eviction,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    /// Carry on.
    None,
    /// Move to the peer's history.
    Follow,
    /// Leave Raft, keep relaying, and report a split.
    StandDown,
    /// Refuse operators' changes for as long as the peer presents this, and report a split.
    Yield,
    /// Only report a split.
    Report,
    /// Record the eviction and exit.
    Exit,
}

fn decide(local: Local<'_>, standing: Standing, presented: Presented<'_>) -> Action {
    let is_foreign = |fleet_id: &str| !local.fleet_id.is_empty() && !fleet_id.is_empty() && fleet_id != local.fleet_id;
    match (standing, presented) {
        // An evicted peer may be compromised, so nothing that it presents has an effect.
        (Standing::Evicted, _) => Action::Report,
        (Standing::Member, Presented::Eviction) => Action::Exit,
        // The removed voter has evicted this node and refuses all its connections. It can therefore never learn of the recovery
        // and leave Raft, so this side must stop accepting changes.
        (Standing::GivenUp, Presented::Eviction) => Action::Yield,
        (Standing::Stranger, Presented::Eviction) => Action::Report,
        (_, Presented::Fleet(fleet_id)) if is_foreign(fleet_id) => Action::Report,
        (_, Presented::PrevailingFleet(fleet_id)) if is_foreign(fleet_id) => Action::Yield,
        (_, Presented::Fleet(_) | Presented::PrevailingFleet(_)) => Action::None,
        (_, Presented::History(history)) if is_foreign(&history.fleet_id) => Action::Report,
        (_, Presented::History(history)) if history.id() <= local.history => Action::None,
        (_, Presented::History(history)) if history.has_lost(local.id) => Action::StandDown,
        // A new node takes its history from the leader that admits it.
        (_, Presented::History(_)) if local.fleet_id.is_empty() => Action::None,
        (_, Presented::History(_)) => Action::Follow,
    }
}

impl Fleet {
    pub(super) fn standing_of(&self, peer: NodeId) -> Standing {
        if peer == self.own.id() {
            return Standing::Member;
        }
        let (is_evicted, is_given_up, is_admitted) = self.consensus.machine().read(|state| {
            let fleet = &state.fleet;
            (fleet.is_evicted_by_name(peer), fleet.given_up.contains(&peer), fleet.nodes.contains_key(&peer))
        });
        // Release 0.2.0 refuses a voter that a recovery removed as if it were evicted explicitly. If this node is such a voter,
        // it therefore trusts only the node that ran the recovery.
        let is_trusted = self.consensus.given_up_by().is_none_or(|recovery| recovery.id().1 == peer.0);
        if is_evicted {
            Standing::Evicted
        } else if is_given_up || self.consensus.history().has_lost(peer) {
            Standing::GivenUp
        } else if is_admitted && is_trusted {
            Standing::Member
        } else {
            Standing::Stranger
        }
    }

    /// Decides about what `peer` presents, and changes history or stops the process accordingly. The caller records a split.
    pub(crate) fn encounter(&self, peer: NodeId, presented: Presented<'_>) -> Action {
        let local = Local { id: self.own.id(), fleet_id: &self.fleet_id(), history: self.consensus.newest_history().id() };
        let action = decide(local, self.standing_of(peer), presented);
        match (action, presented) {
            (Action::Exit, _) => self.fatal.raise(Fatal::Evicted),
            (Action::Follow | Action::StandDown, Presented::History(history)) => self.consensus.meet_history(history),
            _ => {}
        }
        action
    }
}

#[cfg(test)]
mod tests {
    use causeway_rpc::wire::peer;

    use super::*;

    fn history(fleet_id: &str, generation: u64, lost: u64) -> History {
        let id = Some(peer::HistoryId { generation, origin: 7 });
        History { id, fleet_id: fleet_id.to_owned(), lost: vec![lost], ..History::default() }
    }

    #[test]
    fn only_a_member_stops_a_node_and_an_evicted_peer_changes_nothing() {
        use Action::{Exit, Follow, None, Report, StandDown, Yield};
        let (older, newer, without_us, foreign) =
            (history("f", 1, 1), history("f", 3, 2), history("f", 3, 1), history("g", 3, 1));
        let table = [
            ("f", Presented::Eviction, [Exit, Report, Yield]),
            ("f", Presented::Fleet("f"), [None; 3]),
            ("f", Presented::Fleet(""), [None; 3]),
            ("f", Presented::Fleet("g"), [Report; 3]),
            ("f", Presented::PrevailingFleet("f"), [None; 3]),
            ("f", Presented::PrevailingFleet("g"), [Yield; 3]),
            ("f", Presented::History(&older), [None; 3]),
            ("f", Presented::History(&newer), [Follow; 3]),
            ("f", Presented::History(&without_us), [StandDown; 3]),
            ("f", Presented::History(&foreign), [Report; 3]),
            ("", Presented::Fleet("g"), [None; 3]),
            ("", Presented::History(&newer), [None; 3]),
            ("", Presented::History(&without_us), [StandDown; 3]),
        ];
        for (fleet_id, presented, expected) in table {
            let action = |standing| decide(Local { id: NodeId(1), fleet_id, history: (2, 7) }, standing, presented);
            assert_eq!([Standing::Member, Standing::Stranger, Standing::GivenUp].map(action), expected, "{presented:?}");
            assert_eq!(action(Standing::Evicted), Report, "{presented:?}");
        }
    }
}
