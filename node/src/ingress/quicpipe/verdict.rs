//! Reasons for dropping a packet or refusing a registration.

/// Why a registration is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("this key is registered by another client")]
    Owned,
    #[error("this client has reached its registration limit")]
    TooMany,
    #[error("this tenant has reached its registration limit on this node")]
    TenantFull,
    #[error("this node has reached its registration limit")]
    Full,
}

/// Why a packet is dropped. Each variant is a value of a metric label.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Lost {
    /// No known peer has this id.
    UnknownId,
    /// The id is unknown, and the sender or its network has exceeded the rate of searches on other
    /// nodes.
    Unsought,
    /// The sender is not registered.
    UnknownSource,
    /// The receiver does not accept packets from this sender.
    NotAllowed,
    /// The sender or the receiver has exceeded its rate limit.
    Rate,
    /// A tenant or a network has exceeded its rate limit.
    TenantRate,
    /// The node is throttled because it has used up its egress budget.
    Throttled,
    /// The packet has passed through too many nodes.
    Hops,
}
