//! Why a node is drained or holds a maintenance lease.
//!
//! The Raft log has only the text field `why`, so the kind of a reason must always be derivable from that
//! text. Only this module interprets it.

use crate::v1::{self, LeaseKind};

const LEAVES: &str = "leaves the fleet";
const IS_REPLACED: &str = "makes room for its successor";
/// The prefix of a rollout's reason. The version follows it.
const ROLLOUT: &str = "rollout of ";

/// The kind of a drain or lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason<'a> {
    /// An operator's work, with any text. The node is expected back.
    Maintenance(&'a str),
    /// The node leaves the fleet, which evicts it as soon as it has stopped.
    Leave,
    /// The machine is being replaced. The fleet evicts the node once a successor with its name is serving, or is overdue.
    Replace,
    /// A rollout installs this version.
    Rollout(&'a str),
}

impl<'a> Reason<'a> {
    /// The most bytes in the field `why`.
    pub const LEN_MAX: usize = 256;

    /// Reads the field `why` of a drain or lease.
    #[must_use]
    pub fn decode(why: &'a str) -> Self {
        match why {
            LEAVES => Self::Leave,
            IS_REPLACED => Self::Replace,
            _ => why.strip_prefix(ROLLOUT).map_or(Self::Maintenance(why), Self::Rollout),
        }
    }

    /// The value for the field `why`. It always decodes to the same kind.
    #[must_use]
    pub fn encode(self) -> String {
        match self {
            Self::Maintenance(text) if Self::decode(text) == self => text.to_owned(),
            // The operator's text would decode as another kind. Capitalise it: all reserved texts begin with a lowercase ASCII
            // letter.
            Self::Maintenance(text) => text[..1].to_ascii_uppercase() + &text[1..],
            Self::Leave => LEAVES.to_owned(),
            Self::Replace => IS_REPLACED.to_owned(),
            Self::Rollout(version) => format!("{ROLLOUT}{version}"),
        }
    }

    /// Whether the node will not return.
    #[must_use]
    pub const fn is_permanent(self) -> bool {
        matches!(self, Self::Leave | Self::Replace)
    }

    /// Whether a rollout owns the drain or lease.
    #[must_use]
    pub const fn is_rollout(self) -> bool {
        matches!(self, Self::Rollout(_))
    }
}

macro_rules! has_reason {
    ($($message:ident),*) => {$(
        impl v1::$message {
            /// The kind, which is derived from the text if the sender did not state one that this release knows.
            #[must_use]
            pub fn reason(&self) -> Reason<'_> {
                match self.kind() {
                    LeaseKind::Unspecified => Reason::decode(&self.why),
                    LeaseKind::Maintenance => Reason::Maintenance(&self.why),
                    LeaseKind::Leave => Reason::Leave,
                    LeaseKind::Replace => Reason::Replace,
                    LeaseKind::Rollout => Reason::Rollout(&self.rollout_version),
                }
            }

            /// Rewrites `kind`, `why` and `rollout_version` so that they all agree with [`Self::reason`].
            pub fn normalise_reason(&mut self) {
                let Self { why, kind, rollout_version, .. } = self.reason().into();
                (self.why, self.kind, self.rollout_version) = (why, kind, rollout_version);
            }
        }

        impl From<Reason<'_>> for v1::$message {
            fn from(reason: Reason<'_>) -> Self {
                let (kind, version) = match reason {
                    Reason::Maintenance(_) => (LeaseKind::Maintenance, ""),
                    Reason::Leave => (LeaseKind::Leave, ""),
                    Reason::Replace => (LeaseKind::Replace, ""),
                    Reason::Rollout(version) => (LeaseKind::Rollout, version),
                };
                Self { why: reason.encode(), kind: kind.into(), rollout_version: version.to_owned(), ..Self::default() }
            }
        }
    )*};
}

has_reason!(Drain, DrainStatus, Lease);

impl v1::Lease {
    /// The lease as Raft stores it. It omits the fields that older nodes would drop, because nodes compare checksums of their
    /// state.
    #[must_use]
    pub fn for_raft(&self) -> Self {
        Self { node_id: self.node_id, since_us: self.since_us, why: self.reason().encode(), ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_texts_of_older_releases_keep_their_meaning() {
        for (why, reason) in [
            ("leaves the fleet", Reason::Leave),
            ("makes room for its successor", Reason::Replace),
            ("rollout of 1.2.3", Reason::Rollout("1.2.3")),
            ("leaves the fleet tomorrow", Reason::Maintenance("leaves the fleet tomorrow")),
            ("", Reason::Maintenance("")),
        ] {
            assert_eq!(Reason::decode(why), reason);
            assert_eq!(reason.encode(), why);
        }
    }

    #[test]
    fn an_operators_text_never_selects_a_kind() {
        for text in [LEAVES, IS_REPLACED, "rollout of new kernel", "Leaves the fleet"] {
            let why = Reason::Maintenance(text).encode();
            assert!(matches!(Reason::decode(&why), Reason::Maintenance(shown) if shown.eq_ignore_ascii_case(text)), "{why}");
            assert_eq!(Reason::decode(&why).encode(), why, "a command that continues the drain repeats its text");
        }
    }

    #[test]
    fn a_stated_kind_overrides_the_text_and_survives_raft() {
        let lease = |kind: i32, why: &str| v1::Lease { kind, why: why.to_owned(), ..Default::default() };
        let stored = |kind: LeaseKind, why| lease(kind.into(), why).for_raft();
        assert_eq!(stored(LeaseKind::Maintenance, LEAVES), lease(0, "Leaves the fleet"));
        assert_eq!(stored(LeaseKind::Leave, "a new disk").reason(), Reason::Leave);
        assert_eq!(v1::Lease::from(Reason::Rollout("2")).for_raft().reason(), Reason::Rollout("2"));
        assert_eq!(lease(99, IS_REPLACED).reason(), Reason::Replace, "a kind of a later release");
    }
}
