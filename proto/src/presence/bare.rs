//! Presence operations (claims and releases) whose keys have no key space. They are equivalent to [`LogOp`] for DERP clients
//! only.

use std::fmt;

use bytes::Bytes;

use super::{ClaimKey, ClaimKind, KeySpace, LogOp, UnpackError, pack_log, unpack_log};
use crate::key::NodePublic;

/// The bytes of a key: a DERP client key, a certificate digest, a session id, padded to 32 bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PresenceKey(pub [u8; 32]);

impl From<NodePublic> for PresenceKey {
    fn from(key: NodePublic) -> Self {
        Self(*key.as_bytes())
    }
}

impl fmt::Debug for PresenceKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&NodePublic::from_bytes(self.0), f)
    }
}

/// An entry of an owner log, the sequence of one node's claims and releases. A release always refers to a DERP client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Op {
    /// The owner holds `key`.
    Claim {
        /// The claimed key.
        key: PresenceKey,
        /// [`Rank::clock_us`](super::Rank::clock_us); the rank's node is the owner.
        clock_us: u64,
        /// The client marked this connection as its home (DERP NotePreferred).
        home: bool,
        /// The protocol that the claim belongs to.
        kind: ClaimKind,
    },
    /// The owner no longer holds the claim of exactly this rank.
    Release {
        /// The released key.
        key: PresenceKey,
        /// [`Rank::clock_us`](super::Rank::clock_us) of the claim that ends.
        clock_us: u64,
        /// The client closed its connection instead of timing out.
        clean: bool,
    },
}

impl Op {
    /// The key this operation is about.
    #[must_use]
    pub const fn key(&self) -> &PresenceKey {
        match self {
            Self::Claim { key, .. } | Self::Release { key, .. } => key,
        }
    }

    /// The clock part of the rank this operation is about.
    #[must_use]
    pub const fn clock_us(&self) -> u64 {
        match self {
            Self::Claim { clock_us, .. } | Self::Release { clock_us, .. } => *clock_us,
        }
    }
}

impl From<Op> for LogOp {
    fn from(op: Op) -> Self {
        match op {
            Op::Claim { key, clock_us, home, kind } => {
                let key = ClaimKey::new(kind.space(), key.0);
                Self::Claim { key, clock_us, home, behind_derper: kind == ClaimKind::Derper }
            }
            Op::Release { key, clock_us, clean } => Self::Release { key: ClaimKey::new(KeySpace::Derp, key.0), clock_us, clean },
        }
    }
}

impl TryFrom<LogOp> for Op {
    type Error = UnpackError;

    /// Fails for a release outside the DERP key space.
    fn try_from(op: LogOp) -> Result<Self, UnpackError> {
        let key = PresenceKey(*op.key().bytes());
        match op {
            LogOp::Claim { key: of, clock_us, home, behind_derper } => {
                Ok(Self::Claim { key, clock_us, home, kind: ClaimKind::of(of.space(), behind_derper) })
            }
            LogOp::Release { key: of, clock_us, clean } if of.space() == KeySpace::Derp => {
                Ok(Self::Release { key, clock_us, clean })
            }
            LogOp::Release { .. } => Err(UnpackError::Tag(op.tag())),
        }
    }
}

/// Packs operations for the watch stream, the Raft log and snapshots.
#[must_use]
pub fn pack_ops<'a>(ops: impl IntoIterator<Item = &'a Op>) -> Bytes {
    pack_log(ops.into_iter().map(|op| LogOp::from(*op)))
}

/// Unpacks the output of [`pack_ops`].
///
/// # Errors
/// [`UnpackError`] if the length or a tag is not one that [`pack_ops`] produces.
pub fn unpack_ops(packed: &[u8]) -> Result<Vec<Op>, UnpackError> {
    unpack(packed)?.collect()
}

/// Like [`unpack_ops`], but tolerates newer peers: an operation with an unknown tag yields `None`.
///
/// # Errors
/// [`UnpackError::Length`] only.
pub fn unpack_known_ops(packed: &[u8]) -> Result<Vec<Option<Op>>, UnpackError> {
    Ok(unpack(packed)?.map(Result::ok).collect())
}

fn unpack(packed: &[u8]) -> Result<impl Iterator<Item = Result<Op, UnpackError>>, UnpackError> {
    Ok(unpack_log(packed)?.map(|op| op.and_then(Op::try_from)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::presence::PACKED_OP_LEN;
    use crate::testing::op;

    #[test]
    fn packed_operations_round_trip_and_unknown_tags_are_refused() {
        let ops = [
            Op::Claim { key: PresenceKey([1; 32]), clock_us: 7, home: true, kind: ClaimKind::Quicpipe },
            Op::Release { key: PresenceKey([2; 32]), clock_us: u64::MAX, clean: true },
            Op::Release { key: PresenceKey([3; 32]), clock_us: 0, clean: false },
        ];
        let packed = pack_ops(&ops);
        assert_eq!(packed.len(), 3 * PACKED_OP_LEN);
        assert_eq!(unpack_ops(&packed), Ok(ops.to_vec()));
        assert_eq!(unpack_ops(&packed[1..]), Err(UnpackError::Length(3 * PACKED_OP_LEN - 1)));
        let mut bad = packed.to_vec();
        bad[0] = 0x3f;
        assert_eq!(unpack_ops(&bad), Err(UnpackError::Tag(0x3f)));
    }

    #[test]
    fn of_a_later_release_unknown_tags_alone_are_left_out() {
        let known = Op::Release { key: PresenceKey([2; 32]), clock_us: 8, clean: true };
        let mut packed = pack_ops(&[known; 3]).to_vec();
        // Unknown tags: a claim of a future kind, and a release in another key space.
        (packed[0], packed[2 * PACKED_OP_LEN]) = (0x05, 0x81);
        assert_eq!(unpack_known_ops(&packed), Ok(vec![None, Some(known), None]));
        assert_eq!(unpack_known_ops(&packed[1..]), Err(UnpackError::Length(3 * PACKED_OP_LEN - 1)));
    }

    proptest! {
        #[test]
        fn any_operations_round_trip_in_41_bytes_each(ops in prop::collection::vec(op(), 0..20)) {
            let packed = pack_ops(&ops);
            prop_assert_eq!(packed.len(), ops.len() * PACKED_OP_LEN);
            prop_assert_eq!(unpack_ops(&packed), Ok(ops));
        }

        #[test]
        fn what_unpacks_packs_to_the_same_bytes(tags: Vec<u8>, rest in any::<[u8; PACKED_OP_LEN - 1]>()) {
            let bytes: Vec<u8> = tags.iter().flat_map(|tag| [*tag].into_iter().chain(rest)).collect();
            if let Ok(ops) = unpack_ops(&bytes) {
                prop_assert_eq!(pack_ops(&ops), bytes);
            }
        }
    }
}
