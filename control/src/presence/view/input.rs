//! The view's input from watch streams, and its errors.

use causeway_proto::id::{BootId, Epoch, NodeId};
use causeway_proto::presence::LogOp;

use crate::presence::limits::{OWNERS_MAX, TooManyClaims};

/// An event on an owner's watch stream, in the epoch given by the stream's hello.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WatchInput {
    /// The stream is up.
    Hello {
        /// The owner's process.
        boot_id: BootId,
    },
    /// All claims as of `seq`.
    Snapshot {
        /// The last sequence number included.
        seq: u64,
        /// Claims only, sorted by key.
        ops: Vec<LogOp>,
    },
    /// Consecutive operations.
    Delta {
        /// The sequence number of the first operation.
        first_seq: u64,
        /// The operations.
        ops: Vec<LogOp>,
    },
    /// A heartbeat.
    Heartbeat {
        /// Nodes whose watch stream is live at the owner.
        hears: Vec<NodeId>,
    },
    /// The stream is no longer live.
    Down,
}

/// Why input from a watch stream was rejected. None of it was applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum IngestError {
    /// A higher epoch of the owner is known, so the stream belongs to a superseded process.
    #[error("epoch is below the highest known, {highest}")]
    LowerEpoch {
        /// The highest epoch known.
        highest: Epoch,
    },
    /// Two processes use the same epoch, which means that the data directory was copied.
    #[error("epoch {epoch} belongs to another process")]
    OtherBootId {
        /// The epoch.
        epoch: Epoch,
    },
    /// Earlier operations are missing. The follower must reopen the stream.
    #[error("expected sequence {expected_seq}")]
    Gap {
        /// The first unknown sequence number.
        expected_seq: u64,
    },
    /// The input was not preceded by a hello for this epoch.
    #[error("the stream said no hello")]
    NoHello,
    /// The owner would exceed its limit of claims.
    #[error(transparent)]
    TooManyClaims(#[from] TooManyClaims),
    /// More than [`OWNERS_MAX`] nodes.
    #[error("more than {OWNERS_MAX} nodes")]
    TooManyOwners,
    /// The owner has left the fleet permanently.
    #[error("the node is evicted")]
    Evicted,
    /// The epoch or sequence number is 0, or a snapshot contains releases or unsorted keys.
    #[error("the message is malformed")]
    Malformed,
    /// The stream is from this node, whose claims come only from its own log.
    #[error("that node is this one")]
    Own,
}
