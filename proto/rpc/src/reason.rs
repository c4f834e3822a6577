//! Why a node is drained or holds a maintenance lease.
//!
//! Nodes of every release derive this from the text `why`, on the wire and in Raft. Only this module reads or writes that text.

pub(crate) const LEAVES: &str = "leaves the fleet";
pub(crate) const IS_REPLACED: &str = "makes room for its successor";
/// Followed by the version.
const ROLLOUT: &str = "rollout of ";
/// Precedes an operator's text that would otherwise select another kind.
const ESCAPE: &str = "maintenance: ";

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
            Self::Maintenance(text) => format!("{ESCAPE}{text}"),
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
        for text in [LEAVES, IS_REPLACED, "rollout of new kernel", "maintenance: leaves the fleet"] {
            let why = Reason::Maintenance(text).encode();
            assert!(matches!(Reason::decode(&why), Reason::Maintenance(shown) if shown.ends_with(text)), "{why}");
            assert_eq!(Reason::decode(&why).encode(), why, "a command that continues the drain repeats its text");
        }
    }
}
