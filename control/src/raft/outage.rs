//! Describes why Raft is not running on a node, and the remedy.

use std::fmt;

/// The last-resort remedy for when no node has a Raft log. It is appended to a message that has already named the node.
pub(crate) const IF_NO_LOG_IS_LEFT: &str = "If no node has a log left, save its state (`causeway cluster backup FILE`), create the empty file `identity/rejoin` in its data directory, restart it, and restore that backup";

/// What an operator has to do. None of these deletes a certificate or a usage record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Remedy {
    /// The files are intact, as far as is known.
    RepairDisk,
    /// The files are damaged, and no other node depends on them.
    DiscardLog,
    /// The files are damaged or missing, and with them the votes that other nodes rely on.
    Rejoin,
    /// The files are intact, but this node has left Raft because a recovery removed it.
    EndSplit,
}

/// The reason why Raft is not running, and the remedy. Displays as the end of a sentence that begins with the node's name.
#[derive(Debug, Clone)]
pub(crate) struct Outage {
    pub(super) reason: String,
    pub(super) remedy: Remedy,
}

impl Outage {
    /// An outage in which no damage has been found.
    pub(super) fn new(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), remedy: Remedy::RepairDisk }
    }
}

impl fmt::Display for Outage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let remedy = match self.remedy {
            Remedy::RepairDisk => {
                "Check its disk and free space. It rejoins by itself once its disk accepts writes; for any other cause, restart it"
            }
            Remedy::DiscardLog => "Delete `raft` in its data directory; it then rebuilds its log by itself",
            Remedy::EndSplit => "The fleet has split, and that finding has the remedy",
            Remedy::Rejoin => &format!(
                "Run `causeway node rejoin --accept-loss` on it. If no other node leads, first recover on one whose log is \
                 intact, as `causeway status` there describes. {IF_NO_LOG_IS_LEFT}"
            ),
        };
        write!(f, "has left Raft ({}) and keeps relaying. {remedy}", self.reason)
    }
}
