//! Why packets are lost, and why somebody is not registered.

/// Why somebody is not registered.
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

/// Why a packet goes nowhere; each is a value of a metric's label.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Lost {
    /// Nobody is known by this id.
    UnknownId,
    /// The same, and no other node was asked: whoever sends it, or his network, has asked for many.
    Unsought,
    /// Whoever sends it is not registered.
    UnknownSource,
    /// These two may not talk.
    NotAllowed,
    /// More than the sender or the receiver may have.
    Rate,
    /// More than all peers of a tenant, or all clients of a network, may have.
    TenantRate,
    /// The node's egress budget is spent.
    Throttled,
    /// It has gone through too many nodes.
    Hops,
}
