//! Operations of an owner log, the sequence of one node's claims and releases, and their packed form in the watch stream, the
//! Raft log and snapshots.
//!
//! A tag has its upper bit set for a release. The next bit is `home` or `clean`; the others are a
//! claim's [`ClaimKind`] or a release's [`KeySpace`].

use std::borrow::Borrow;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::{ClaimKey, ClaimKind, KeySpace};

/// Length of one packed [`LogOp`]: tag 1, key 32, clock 8.
pub const PACKED_OP_LEN: usize = 41;

const TAG_RELEASE: u8 = 0x80;
const TAG_CLEAN: u8 = 0x40;
const TAG_HOME: u8 = 0x40;

/// One entry of an owner log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LogOp {
    /// The owner holds `key`.
    Claim {
        /// The claimed key.
        key: ClaimKey,
        /// [`Rank::clock_us`](super::Rank::clock_us); the rank's node is the owner.
        clock_us: u64,
        /// The client marked this connection as its home (DERP NotePreferred).
        home: bool,
        /// The key is a DERP client that is connected to a Tailscale derper, not to the owner.
        behind_derper: bool,
    },
    /// The owner no longer holds the claim of exactly this rank.
    Release {
        /// The released key.
        key: ClaimKey,
        /// [`Rank::clock_us`](super::Rank::clock_us) of the claim that ends.
        clock_us: u64,
        /// The client closed its connection instead of timing out.
        clean: bool,
    },
}

/// Why packed operations were refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum UnpackError {
    /// The length is not a multiple of [`PACKED_OP_LEN`].
    #[error("invalid length for packed operations: {0} bytes")]
    Length(usize),
    /// Unknown bits in an operation's tag.
    #[error("unknown operation tag {0:#04x}")]
    Tag(u8),
}

impl LogOp {
    /// The key this operation is about.
    #[must_use]
    pub const fn key(&self) -> &ClaimKey {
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

    pub(super) const fn tag(&self) -> u8 {
        match self {
            Self::Claim { key, home, behind_derper, .. } => {
                ClaimKind::of(key.space(), *behind_derper) as u8 | if *home { TAG_HOME } else { 0 }
            }
            Self::Release { key, clean, .. } => TAG_RELEASE | key.space() as u8 | if *clean { TAG_CLEAN } else { 0 },
        }
    }

    fn unpack_from(packed: &mut impl Buf) -> Result<Self, UnpackError> {
        let tag = packed.get_u8();
        let mut bytes = [0; 32];
        packed.copy_to_slice(&mut bytes);
        let clock_us = packed.get_u64();
        if tag & TAG_RELEASE != 0 {
            let space = KeySpace::from_bits(tag & !(TAG_RELEASE | TAG_CLEAN)).ok_or(UnpackError::Tag(tag))?;
            return Ok(Self::Release { key: ClaimKey::new(space, bytes), clock_us, clean: tag & TAG_CLEAN != 0 });
        }
        let kind = ClaimKind::from_bits(tag & !TAG_HOME).ok_or(UnpackError::Tag(tag))?;
        let key = ClaimKey::new(kind.space(), bytes);
        Ok(Self::Claim { key, clock_us, home: tag & TAG_HOME != 0, behind_derper: kind == ClaimKind::Derper })
    }
}

/// Packs operations.
#[must_use]
pub fn pack_log(ops: impl IntoIterator<Item = impl Borrow<LogOp>>) -> Bytes {
    let ops = ops.into_iter();
    let mut out = BytesMut::with_capacity(ops.size_hint().0 * PACKED_OP_LEN);
    for op in ops {
        let op = op.borrow();
        out.put_u8(op.tag());
        out.put_slice(op.key().bytes());
        out.put_u64(op.clock_us());
    }
    out.freeze()
}

/// Unpacks the output of [`pack_log`]. Each operation has its own result, because a newer peer may send unknown operations.
///
/// # Errors
/// [`UnpackError::Length`]. The iterator yields [`UnpackError::Tag`] for an unknown operation.
pub fn unpack_log(packed: &[u8]) -> Result<impl ExactSizeIterator<Item = Result<LogOp, UnpackError>>, UnpackError> {
    if !packed.len().is_multiple_of(PACKED_OP_LEN) {
        return Err(UnpackError::Length(packed.len()));
    }
    Ok(packed.chunks_exact(PACKED_OP_LEN).map(|mut op| LogOp::unpack_from(&mut op)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::key::NodePublic;
    use crate::testing::log_op;

    fn unpacked(packed: &[u8]) -> Result<Vec<LogOp>, UnpackError> {
        unpack_log(packed)?.collect()
    }

    #[test]
    fn what_derp_clients_claim_takes_the_bytes_it_always_took() {
        let key = ClaimKey::from(NodePublic::from_bytes([9; 32]));
        let (clock_us, rest) = (0x0102, [[9; 32].as_slice(), &[0, 0, 0, 0, 0, 0, 1, 2]].concat());
        for (tag, op) in [
            (0x00, LogOp::Claim { key, clock_us, home: false, behind_derper: false }),
            (0x40, LogOp::Claim { key, clock_us, home: true, behind_derper: false }),
            (0x04, LogOp::Claim { key, clock_us, home: false, behind_derper: true }),
            (0x80, LogOp::Release { key, clock_us, clean: false }),
            (0xc0, LogOp::Release { key, clock_us, clean: true }),
        ] {
            let packed = pack_log([op]);
            assert_eq!(packed, [[tag].as_slice(), &rest].concat());
            assert_eq!(unpacked(&packed), Ok(vec![op]));
        }
    }

    #[test]
    fn a_release_keeps_its_key_space() {
        let release = |key| LogOp::Release { key, clock_us: 7, clean: true };
        let packed = pack_log([release(ClaimKey::session([1; 8])), release(NodePublic::from_bytes([1; 32]).into())]);
        assert_eq!(
            unpacked(&packed),
            Ok(vec![release(ClaimKey::session([1; 8])), release(NodePublic::from_bytes([1; 32]).into())])
        );
    }

    proptest! {
        #[test]
        fn any_operations_of_any_space_round_trip(ops in prop::collection::vec(log_op(), 0..20)) {
            let packed = pack_log(&ops);
            prop_assert_eq!(packed.len(), ops.len() * PACKED_OP_LEN);
            prop_assert_eq!(unpacked(&packed), Ok(ops));
        }

        #[test]
        fn what_unpacks_packs_to_the_same_bytes(tags: Vec<u8>, rest in any::<[u8; PACKED_OP_LEN - 1]>()) {
            let bytes: Vec<u8> = tags.iter().flat_map(|tag| [*tag].into_iter().chain(rest)).collect();
            if let Ok(ops) = unpacked(&bytes) {
                prop_assert_eq!(pack_log(&ops), bytes);
            }
        }
    }
}
