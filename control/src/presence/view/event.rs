//! The events that subscribers of the view receive.

use std::sync::Arc;

use causeway_proto::id::NodeId;
use causeway_proto::presence::{ClaimKey, Rank};

/// A change of presence at this node. Events are sent in batches, in the order in which they were applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum PresenceEvent {
    /// A claim has become valid: it is new, or its owner is valid again and the key had no other valid claim.
    Claimed {
        /// The key.
        key: ClaimKey,
        /// The claim's rank.
        rank: Rank,
        /// Whether the client has marked this connection as its home.
        home: bool,
        /// Whether the client is connected to an upstream derper that the node watches.
        behind_derper: bool,
    },
    /// The owner has released the claim with this rank.
    Released {
        /// The key.
        key: ClaimKey,
        /// The claim's rank.
        rank: Rank,
        /// Whether the client closed the connection.
        clean: bool,
    },
    /// All claims of a node have become invalid here.
    OwnerLost {
        /// The node.
        node: NodeId,
    },
    /// The claims of a node are valid again.
    OwnerBack {
        /// The node.
        node: NodeId,
    },
    /// A node's region has become known, or has changed.
    RegionLearnt {
        /// The node.
        node: NodeId,
    },
    /// The key has no valid claim left.
    LastClaimGone {
        /// The key.
        key: ClaimKey,
        /// Whether the client closed its connection to the last node that held it.
        clean: bool,
    },
}

/// A batch of events from one write.
pub type EventBatch = Arc<[PresenceEvent]>;
