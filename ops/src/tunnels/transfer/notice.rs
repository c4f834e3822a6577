//! The entries of a transfer that do not arrive as they were listed, or that need attention.

use std::collections::BTreeSet;
use std::fmt;

use causeway_proto::transfer::manifest::{Content, Entry};
use serde::{Deserialize, Serialize};

use super::hash::Hash;

/// A message of the protocol, and an event of `-o jsonl`. Paths are relative to the transfer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub(super) enum Notice {
    /// The entry was left out by `--exclude`. The receiver is not informed.
    Excluded {
        file: String,
    },
    Renamed {
        file: String,
        to: String,
        why: String,
    },
    Skipped {
        file: String,
        why: String,
    },
    /// A symbolic link may point outside the transferred directory. This notice is never sent to the peer.
    #[serde(skip_deserializing)]
    OutsideLink {
        file: String,
        to: String,
    },
    /// The sender's symbolic link replaced one that pointed `to` another path. Like `OutsideLink`, this is never sent to the
    /// peer.
    #[serde(skip_deserializing)]
    ReplacedLink {
        file: String,
        to: String,
    },
    /// The file changed at the sender during the transfer. The copy has the content from when the transfer began.
    Changed {
        file: String,
    },
}

impl Notice {
    pub(super) fn skipped(file: &str, why: impl fmt::Display) -> Self {
        Self::Skipped { file: file.to_owned(), why: why.to_string() }
    }

    pub(super) fn outside_link(entry: &Entry) -> Option<Self> {
        match &entry.content {
            Content::Link(to) if entry.leads_outside() => Some(Self::OutsideLink { file: entry.path.clone(), to: to.clone() }),
            _ => None,
        }
    }

    /// Whether the copy differs from the source in a way that the user did not ask for.
    pub(super) const fn is_failure(&self) -> bool {
        matches!(self, Self::Skipped { .. } | Self::Changed { .. })
    }
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Excluded { file } => write!(f, "excluded {file}"),
            Self::Renamed { file, to, why } => write!(f, "renamed {file} to {to}: {why}"),
            Self::Skipped { file, why } => write!(f, "skipped {file}: {why}"),
            Self::OutsideLink { file, to } => write!(f, "{file}: the symbolic link to {to} may point outside the directory"),
            Self::ReplacedLink { file, to } => write!(f, "replaced the symbolic link {file}, which pointed to {to}"),
            Self::Changed { file } => write!(f, "{file}: the file has changed since the transfer began"),
        }
    }
}

pub(super) type Notices = BTreeSet<Notice>;

/// A transfer that the receiver has stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Stored {
    /// The hash of the content.
    pub(super) hash: Hash,
    /// The notices from both ends.
    pub(super) notices: Notices,
}
