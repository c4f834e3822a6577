//! The fixed list of reasons for dropping a packet.

/// Why a packet accepted by this node was not delivered. Each is a value of the metric label `reason`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum DropReason {
    /// No node has a valid claim on the destination.
    UnknownDest,
    /// An upstream derper forwarded a packet for a key that is not here.
    UnknownDestOnForward,
    /// The destination disconnected while the packet was queued.
    GoneDisconnected,
    /// It was the oldest packet in a full or persistently slow queue.
    QueueHead,
    /// The queue could not make room for it, or egress is throttled.
    QueueTail,
    /// The memory budget of all queues is exhausted.
    QueueMemory,
    /// Writing it failed.
    WriteError,
    /// There is no link to its target node, and no transit node.
    LinkDown,
    /// It has already visited this node or its target.
    Loop,
    /// It has reached the hop limit.
    PathFull,
    /// The target node does not have the destination, and cannot redirect the packet.
    Stale,
    /// Its header is inconsistent, or does not match the node that sent it.
    BadHeader,
    /// It was dropped deliberately, so that a sender with a backlog slows down.
    SenderBacklog,
}

impl DropReason {
    /// Every reason, in the order of their metric labels.
    pub const ALL: [Self; 13] = [
        Self::UnknownDest,
        Self::UnknownDestOnForward,
        Self::GoneDisconnected,
        Self::QueueHead,
        Self::QueueTail,
        Self::QueueMemory,
        Self::WriteError,
        Self::LinkDown,
        Self::Loop,
        Self::PathFull,
        Self::Stale,
        Self::BadHeader,
        Self::SenderBacklog,
    ];

    /// The metric label.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::UnknownDest => "unknown_dest",
            Self::UnknownDestOnForward => "unknown_dest_on_fwd",
            Self::GoneDisconnected => "gone_disconnected",
            Self::QueueHead => "queue_head",
            Self::QueueTail => "queue_tail",
            Self::QueueMemory => "queue_memory",
            Self::WriteError => "write_error",
            Self::LinkDown => "link_down",
            Self::Loop => "loop",
            Self::PathFull => "path_full",
            Self::Stale => "stale",
            Self::BadHeader => "bad_header",
            Self::SenderBacklog => "sender_backlog",
        }
    }
}
