//! Feature levels, which keep a fleet from using a feature that one of its nodes does not support
//! (`docs/protocols/versions.md`).
//!
//! Every node advertises the highest level that its release supports. The fleet's level is stored in Raft. It rises when a
//! feature of a higher level is first needed and all members support it, and it never falls. Until it rises, nodes of older
//! releases may join and return.

use std::collections::BTreeMap;

use causeway_proto::id::NodeId;
use causeway_rpc::v1::raft_command::Command as Kind;
use parking_lot::Mutex;

/// The level of a node that advertises none.
pub(crate) const LEVEL_FIRST: u32 = 1;

/// The highest level that this release supports.
pub(crate) const LEVEL_KNOWN: u32 = 7;

/// A feature that a fleet may use only once all its nodes support it. A feature's level never changes, and no feature is added to
/// a level that has been released.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Feature {
    /// The leader validates commands before it proposes them, and committed entries are applied without further checks.
    RulesBeforeLog,
    /// Claims on keys other than DERP client keys, in separate key spaces.
    KeySpaces,
    /// Replicated secrets that only the fleet's nodes can read.
    Secrets,
    /// Maintenance leases.
    Leases,
    /// Changes that an operator has signed, which any node may forward, and a second operator CA during a rotation.
    SignedChanges,
    /// The fleet's policy for admission and limits.
    Policy,
}

impl Feature {
    /// The level that introduces this feature.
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

/// The level that a fleet needs before `command` may be appended to its log. A command that sets a newer field needs that field's
/// level.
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

/// A node was rolled back to a release that does not support its fleet's level.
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

/// The level that a node advertised, or the first level if it advertised none.
pub(crate) fn level_told(feature_level: u32) -> u32 {
    feature_level.max(LEVEL_FIRST)
}

/// The feature levels of the nodes whose watch stream is live here. The watch followers update it.
#[derive(Debug, Default)]
pub(crate) struct HeardLevels(Mutex<BTreeMap<NodeId, u32>>);

impl HeardLevels {
    pub(crate) fn heard(&self, node: NodeId, feature_level: u32) {
        self.0.lock().insert(node, level_told(feature_level));
    }

    pub(crate) fn silent(&self, node: NodeId) {
        self.0.lock().remove(&node);
    }

    /// A node's level. `None` while the node is unreachable, because it may come back with another release.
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
