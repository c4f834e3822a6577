//! Feature levels: a fleet uses nothing that one of its nodes does not know (`docs/protocols/versions.md`).
//!
//! Every node tells the highest level that its release knows. Raft's state holds the fleet's own, which rises when something of a
//! higher one is first wanted, if all members know it, and never falls. Until then nodes of older releases may join and come back.

use std::collections::BTreeMap;

use causeway_proto::id::NodeId;
use causeway_rpc::wire::v1::raft_command::Command as Kind;
use parking_lot::Mutex;

/// What a node knows that tells no level: releases up to 0.1.0 do not.
pub const LEVEL_FIRST: u32 = 1;

/// The highest level that this release knows.
pub const LEVEL_KNOWN: u32 = 7;

/// What a fleet may only do once all its nodes know it. Each belongs to one level for ever; the levels of a release that is out get no
/// more of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Feature {
    /// What the fleet's log holds is applied as it stands: the rules are the leader's, who checks them before it proposes.
    RulesBeforeLog,
    /// Claims on other keys than those of DERP clients, each space apart from the others.
    KeySpaces,
    /// What the fleet keeps that only its nodes can read.
    Secrets,
    /// Who may be away for maintenance.
    Leases,
    /// What operators have signed counts, whichever node passes it on; two CAs of operators while one is being changed.
    SignedChanges,
    /// The fleet's policy for admission and limits.
    Policy,
}

impl Feature {
    /// The level that brings it.
    #[must_use]
    pub const fn level(self) -> u32 {
        match self {
            Self::RulesBeforeLog => 2,
            Self::KeySpaces => 3,
            Self::Secrets => 4,
            Self::Leases => 5,
            Self::SignedChanges => 6,
            Self::Policy => 7,
        }
    }
}

/// The level that a fleet needs before this may stand in its log. A command that grows a field needs the field's level if that is set.
pub(crate) const fn level_of(command: &Kind) -> u32 {
    match command {
        Kind::GrowFleet(grow) if grow.signed_changes.is_some() || !grow.former_operator_ca_der.is_empty() => {
            Feature::SignedChanges.level()
        }
        Kind::Presence(_)
        | Kind::FormFleet(_)
        | Kind::PutNode(_)
        | Kind::EvictNode(_)
        | Kind::GrowFleet(_)
        | Kind::SetDerpMap(_)
        | Kind::ListNode(_)
        | Kind::DropRegion(_) => LEVEL_FIRST,
        Kind::RaiseLevel(raise) => raise.feature_level,
        Kind::PutSecret(_) | Kind::DropSecret(_) => Feature::Secrets.level(),
        Kind::GrantLease(_) | Kind::EndLease(_) => Feature::Leases.level(),
        Kind::NoteOrder(_) => Feature::SignedChanges.level(),
        Kind::PutPolicyPart(_) | Kind::CommitPolicy(_) => Feature::Policy.level(),
    }
}

/// A node was set back to a release below its fleet's level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the fleet uses feature level {fleet}, and this release supports at most {LEVEL_KNOWN}: install the release that the other nodes run, or a newer one"
)]
pub struct TooNew {
    /// The fleet's level.
    pub fleet: u32,
}

impl TooNew {
    /// Whether this release may take part in a fleet of that level.
    pub(crate) const fn check(fleet: u32) -> Result<(), Self> {
        if fleet <= LEVEL_KNOWN { Ok(()) } else { Err(Self { fleet }) }
    }
}

/// What a node told of its level: releases up to 0.1.0 tell none.
pub(crate) fn level_told(feature_level: u32) -> u32 {
    feature_level.max(LEVEL_FIRST)
}

/// The levels of the nodes that are heard here at present. The watch followers write it.
#[derive(Debug, Default)]
pub struct HeardLevels(Mutex<BTreeMap<NodeId, u32>>);

impl HeardLevels {
    pub(crate) fn heard(&self, node: NodeId, feature_level: u32) {
        self.0.lock().insert(node, level_told(feature_level));
    }

    pub(crate) fn silent(&self, node: NodeId) {
        self.0.lock().remove(&node);
    }

    /// A node's level; `None` while it is not heard: it may come back with another release.
    pub(crate) fn of(&self, node: NodeId) -> Option<u32> {
        self.0.lock().get(&node).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_tells_nothing_counts_as_of_the_first_level_and_one_that_is_silent_as_unknown() {
        let heard = HeardLevels::default();
        heard.heard(NodeId(1), 0);
        heard.heard(NodeId(2), 7);
        assert_eq!((heard.of(NodeId(1)), heard.of(NodeId(2)), heard.of(NodeId(3))), (Some(1), Some(7), None));
        heard.silent(NodeId(2));
        assert_eq!(heard.of(NodeId(2)), None);
    }
}
