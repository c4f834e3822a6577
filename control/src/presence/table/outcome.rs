//! The result of applying a command, and the events for the view.

use causeway_proto::id::{BootId, Epoch, NodeId};
use causeway_proto::presence::LogOp;

use crate::presence::limits::{OWNERS_MAX, TooManyClaims};

/// Why a command was rejected. It had no effect, and must not be retried unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// A higher epoch of the node has been applied, so the proposing process is superseded.
    #[error("epoch is below the highest seen, {highest}")]
    LowerEpoch {
        /// The highest epoch seen.
        highest: Epoch,
    },
    /// Another process has used this epoch, which means that the data directory was copied.
    #[error("epoch {epoch} belongs to another process")]
    OtherBootId {
        /// The epoch that both use.
        epoch: Epoch,
    },
    /// Earlier operations are missing.
    #[error("expected sequence {expected_seq}")]
    Gap {
        /// The next sequence number to propose.
        expected_seq: u64,
    },
    /// The claims were deleted, or the table is ahead of the reset. Propose a [`Command::Reset`](crate::presence::Command::Reset)
    /// with the current claims.
    #[error("a reset at sequence {at_least_seq} or later is needed")]
    NeedsReset {
        /// The lowest sequence number that the reset may have.
        at_least_seq: u64,
    },
    /// The node has left the fleet permanently.
    #[error("the node is evicted")]
    Evicted,
    /// The owner would exceed its limit of claims.
    #[error(transparent)]
    TooManyClaims(#[from] TooManyClaims),
    /// There are [`OWNERS_MAX`] owners already.
    #[error("more than {OWNERS_MAX} nodes")]
    TooManyOwners,
    /// The epoch or sequence number is 0, or a reset contains releases or unsorted keys.
    #[error("the command is malformed")]
    Malformed,
}

/// The result of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The command took effect.
    Applied {
        /// The owner's last applied sequence number.
        seq: u64,
    },
    /// The table already reflected the command.
    Unchanged {
        /// The owner's last applied sequence number.
        seq: u64,
    },
    /// The command was rejected.
    Refused(Refusal),
}

/// A change of the table, in log order, for the view.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TableEvent {
    /// Operations were applied.
    Advanced {
        /// The owner.
        node: NodeId,
        /// Its epoch.
        epoch: Epoch,
        /// Its process.
        boot_id: BootId,
        /// The sequence number of the first operation.
        first_seq: u64,
        /// Only the operations that had not been applied before.
        ops: Vec<LogOp>,
    },
    /// All claims of the owner were replaced.
    Replaced {
        /// The owner.
        node: NodeId,
        /// Its epoch.
        epoch: Epoch,
        /// Its process.
        boot_id: BootId,
        /// The last sequence number included.
        seq: u64,
        /// All its claims, sorted by key.
        ops: Vec<LogOp>,
    },
    /// Raft has fenced the owner's epochs up to this one.
    Fenced {
        /// The owner.
        node: NodeId,
        /// Highest fenced epoch.
        epoch: Epoch,
    },
    /// The fence was lifted.
    Unfenced {
        /// The owner.
        node: NodeId,
    },
    /// The fenced owner's claims were deleted.
    Dropped {
        /// The owner.
        node: NodeId,
        /// Its epoch.
        epoch: Epoch,
    },
    /// The owner has left the fleet permanently.
    Evicted {
        /// The owner.
        node: NodeId,
    },
}

/// The result of [`Table::apply`](super::Table::apply).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// The reply to the proposer.
    pub outcome: Outcome,
    /// The events to pass to the view, in order.
    pub events: Vec<TableEvent>,
}
