//! Presence: claims of nodes on client keys, and the operations of an owner log.
//!
//! Only the node to which a client is connected can claim it. An operation therefore omits the node, which is implied by the
//! owner log that contains it.

mod key;
mod log;

use crate::id::NodeId;

pub use key::{ClaimKey, KeySpace, PresenceKey};
pub use log::{LogOp, PACKED_OP_LEN, UnpackError, pack_log, unpack_log};

/// The protocol that a claim belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
#[repr(u8)]
pub enum ClaimKind {
    /// A DERP client, keyed by its public key.
    Derp = 0,
    /// A tx3 target, keyed by its certificate digest.
    Tx3 = 1,
    /// A Turbo Tunnel session, keyed by its session id.
    Turbo = 2,
    /// A quicpipe connection-id range.
    Quicpipe = 3,
    /// A client of a watched upstream derper, keyed by its public key. Any claim on a directly connected client is preferred.
    Derper = 4,
}

impl ClaimKind {
    /// The kind numbered `bits`, if there is one.
    #[must_use]
    pub const fn from_bits(bits: u8) -> Option<Self> {
        match bits {
            0 => Some(Self::Derp),
            1 => Some(Self::Tx3),
            2 => Some(Self::Turbo),
            3 => Some(Self::Quicpipe),
            4 => Some(Self::Derper),
            _ => None,
        }
    }

    /// The kind of a claim on a key of `space`; only DERP clients can be `behind_derper`.
    #[must_use]
    pub const fn of(space: KeySpace, behind_derper: bool) -> Self {
        match space {
            KeySpace::Derp if behind_derper => Self::Derper,
            KeySpace::Derp => Self::Derp,
            KeySpace::Certificate => Self::Tx3,
            KeySpace::Session => Self::Turbo,
            KeySpace::ConnectionId => Self::Quicpipe,
        }
    }

    /// Returns the key space of claims of this kind.
    #[must_use]
    pub const fn space(self) -> KeySpace {
        match self {
            Self::Derp | Self::Derper => KeySpace::Derp,
            Self::Tx3 => KeySpace::Certificate,
            Self::Turbo => KeySpace::Session,
            Self::Quicpipe => KeySpace::ConnectionId,
        }
    }
}

/// When and where a claim was created. A rank is immutable: renewing, re-announcing or copying the claim preserves it.
///
/// Ordered by clock, then node id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Rank {
    /// Hybrid logical clock in microseconds since the Unix epoch.
    pub clock_us: u64,
    /// The claiming node.
    pub node: NodeId,
}
