//! The presence commands of the Raft log, and their encoding.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use causeway_proto::id::{BootId, Epoch, NodeId};
use causeway_proto::presence::{KeySpace, LogOp, UnpackError, pack_log};

use super::limits::{CLAIMS_PER_OWNER_MAX, claims_max};
use super::spaces::PerSpace;
use super::{unpack_claims, unpack_log};

/// One change of the presence table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// The next operations of an owner log. An empty command with `first_seq` 1 announces a new epoch.
    Apply {
        /// The owner.
        node: NodeId,
        /// The owner's epoch.
        epoch: Epoch,
        /// The owner's process.
        boot_id: BootId,
        /// The sequence number of the first operation.
        first_seq: u64,
        /// Operations `first_seq`, `first_seq + 1`, …
        ops: Vec<LogOp>,
    },
    /// All claims of an owner as of `seq`. Used when the owner log cannot be continued from the table's position.
    Reset {
        /// The owner.
        node: NodeId,
        /// The owner's epoch.
        epoch: Epoch,
        /// The owner's process.
        boot_id: BootId,
        /// The last sequence number included.
        seq: u64,
        /// Claims only, at most one per key.
        ops: Vec<LogOp>,
    },
    /// The owner's heartbeats have timed out. Fences its claims of this epoch and earlier ones.
    Fence {
        /// The owner.
        node: NodeId,
        /// The highest epoch to fence.
        epoch: Epoch,
    },
    /// The owner's heartbeats have resumed.
    Unfence {
        /// The owner.
        node: NodeId,
        /// The epoch of its latest heartbeat.
        epoch: Epoch,
    },
    /// Deletes the claims of an owner that has stayed fenced. Within the epoch, only a [`Command::Reset`] restores them.
    DropFenced {
        /// The owner.
        node: NodeId,
        /// The fenced epoch.
        epoch: Epoch,
    },
    /// The owner has left the fleet permanently. Deletes its claims and rejects all later ones.
    Evict {
        /// The owner.
        node: NodeId,
    },
}

/// An error from decoding a [`Command`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DecodeCommandError {
    /// The input is truncated.
    #[error("the command is cut short")]
    Short,
    /// The input has this many trailing bytes.
    #[error("{0} bytes follow the command")]
    Trailing(usize),
    /// The command kind is unknown.
    #[error("unknown command kind {0}")]
    Kind(u8),
    /// More operations than an owner may have claims.
    #[error("{0} operations are more than a command may hold")]
    TooManyOps(usize),
    /// Malformed operations.
    #[error(transparent)]
    Ops(#[from] UnpackError),
}

/// Maximum number of operations in a command. Each key space is also limited to [`claims_max`].
pub(crate) const COMMAND_OPS_MAX: usize = CLAIMS_PER_OWNER_MAX;

const KIND_APPLY: u8 = 1;
const KIND_RESET: u8 = 2;
const KIND_FENCE: u8 = 3;
const KIND_UNFENCE: u8 = 4;
const KIND_DROP_FENCED: u8 = 5;
const KIND_EVICT: u8 = 6;

impl Command {
    /// The owner this command is about.
    #[must_use]
    pub const fn node(&self) -> NodeId {
        match self {
            Self::Apply { node, .. }
            | Self::Reset { node, .. }
            | Self::Fence { node, .. }
            | Self::Unfence { node, .. }
            | Self::DropFenced { node, .. }
            | Self::Evict { node } => *node,
        }
    }

    /// Encodes the command for the Raft log. Field sizes in bytes: kind 1, node 8, then epoch 8 except in `Evict`. `Apply` and
    /// `Reset` continue with boot id 16, sequence number 8 and the packed operations.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        match self {
            Self::Apply { node, epoch, boot_id, first_seq, ops } => {
                put_log(&mut out, KIND_APPLY, *node, *epoch, boot_id, *first_seq, ops);
            }
            Self::Reset { node, epoch, boot_id, seq, ops } => put_log(&mut out, KIND_RESET, *node, *epoch, boot_id, *seq, ops),
            Self::Fence { node, epoch } => put_header(&mut out, KIND_FENCE, *node, *epoch),
            Self::Unfence { node, epoch } => put_header(&mut out, KIND_UNFENCE, *node, *epoch),
            Self::DropFenced { node, epoch } => put_header(&mut out, KIND_DROP_FENCED, *node, *epoch),
            Self::Evict { node } => {
                out.put_u8(KIND_EVICT);
                out.put_u64(node.0);
            }
        }
        out.freeze()
    }

    /// Decodes the output of [`Self::encode`] from any release. Lengths are checked before allocating. Operations of unknown
    /// kinds have no effect.
    ///
    /// # Errors
    /// [`DecodeCommandError`].
    pub fn decode(mut bytes: &[u8]) -> Result<Self, DecodeCommandError> {
        let kind = bytes.try_get_u8().map_err(short)?;
        let node = NodeId(bytes.try_get_u64().map_err(short)?);
        if kind == KIND_EVICT {
            return expect_end(bytes, Self::Evict { node });
        }
        if !(KIND_APPLY..=KIND_DROP_FENCED).contains(&kind) {
            return Err(DecodeCommandError::Kind(kind));
        }
        let epoch = Epoch(bytes.try_get_u64().map_err(short)?);
        match kind {
            KIND_FENCE => return expect_end(bytes, Self::Fence { node, epoch }),
            KIND_UNFENCE => return expect_end(bytes, Self::Unfence { node, epoch }),
            KIND_DROP_FENCED => return expect_end(bytes, Self::DropFenced { node, epoch }),
            _ => {}
        }
        let mut boot_id = BootId::default();
        bytes.try_copy_to_slice(&mut boot_id.0).map_err(short)?;
        let seq = bytes.try_get_u64().map_err(short)?;
        let count = bytes.len() / causeway_proto::presence::PACKED_OP_LEN;
        if count > COMMAND_OPS_MAX {
            return Err(DecodeCommandError::TooManyOps(count));
        }
        let ops = if kind == KIND_APPLY { unpack_log(bytes)? } else { unpack_claims(bytes)? };
        check_count(&ops)?;
        Ok(if kind == KIND_APPLY {
            Self::Apply { node, epoch, boot_id, first_seq: seq, ops }
        } else {
            Self::Reset { node, epoch, boot_id, seq, ops }
        })
    }
}

fn check_count(ops: &[LogOp]) -> Result<(), DecodeCommandError> {
    let mut counts = PerSpace::<usize>::default();
    ops.iter().for_each(|op| counts[op.key().space()] += 1);
    match KeySpace::ALL.iter().find(|space| counts[**space] > claims_max(**space)) {
        Some(space) => Err(DecodeCommandError::TooManyOps(counts[*space])),
        None => Ok(()),
    }
}

fn put_header(out: &mut BytesMut, kind: u8, node: NodeId, epoch: Epoch) {
    out.put_u8(kind);
    out.put_u64(node.0);
    out.put_u64(epoch.0);
}

fn put_log(out: &mut BytesMut, kind: u8, node: NodeId, epoch: Epoch, boot_id: &BootId, seq: u64, ops: &[LogOp]) {
    put_header(out, kind, node, epoch);
    out.put_slice(&boot_id.0);
    out.put_u64(seq);
    out.put_slice(&pack_log(ops));
}

fn short(_: bytes::TryGetError) -> DecodeCommandError {
    DecodeCommandError::Short
}

fn expect_end(rest: &[u8], command: Command) -> Result<Command, DecodeCommandError> {
    if rest.is_empty() { Ok(command) } else { Err(DecodeCommandError::Trailing(rest.len())) }
}

#[cfg(test)]
mod tests {
    use causeway_proto::presence::{ClaimKey, PACKED_OP_LEN};
    use causeway_proto::testing::log_op;
    use proptest::prelude::*;

    use super::*;

    fn command() -> impl Strategy<Value = Command> {
        let head = (any::<u64>(), any::<u64>(), any::<[u8; 16]>(), any::<u64>());
        (0..6, head, prop::collection::vec(log_op(), 0..20)).prop_map(|(kind, (node, epoch, boot_id, seq), ops)| {
            let (node, epoch, boot_id) = (NodeId(node), Epoch(epoch), BootId(boot_id));
            match kind {
                0 => Command::Apply { node, epoch, boot_id, first_seq: seq, ops },
                1 => Command::Reset { node, epoch, boot_id, seq, ops },
                2 => Command::Fence { node, epoch },
                3 => Command::Unfence { node, epoch },
                4 => Command::DropFenced { node, epoch },
                _ => Command::Evict { node },
            }
        })
    }

    proptest! {
        #[test]
        fn commands_round_trip_and_their_beginnings_are_refused(command in command(), cut in any::<prop::sample::Index>()) {
            let bytes = command.encode();
            prop_assert_eq!(Command::decode(&bytes), Ok(command));
            let cut = cut.index(bytes.len());
            // Truncating between two operations leaves a valid, shorter command.
            if let Ok(shorter) = Command::decode(&bytes[..cut]) {
                prop_assert_eq!(&shorter.encode(), &bytes[..cut]);
            }
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            if let Ok(command) = Command::decode(&bytes) {
                // The header before the operations: kind, node, epoch, boot id and sequence number.
                let ops = bytes.get(1 + 8 + 8 + 16 + 8..).unwrap_or_default();
                let all_known = causeway_proto::presence::unpack_log(ops).is_ok_and(|mut ops| ops.all(|op| op.is_ok()));
                prop_assert!(command.encode() == bytes || !all_known, "all that is known is kept");
            }
        }
    }

    #[test]
    fn operations_of_kinds_to_come_keep_their_place_and_change_nothing() {
        let claim = |n: u8| LogOp::Claim {
            key: ClaimKey::new(KeySpace::Derp, [n; 32]),
            clock_us: n.into(),
            home: false,
            behind_derper: false,
        };
        let (node, epoch, boot_id) = (NodeId(1), Epoch(2), BootId([3; 16]));
        let of_later = |command: &Command| {
            let mut bytes = command.encode().to_vec();
            let second = bytes.len() - 2 * PACKED_OP_LEN;
            bytes[second] = 0x3f;
            Command::decode(&bytes).expect("the rest is taken")
        };
        let mut table = super::super::Table::default();
        let ops = vec![claim(1), claim(2), claim(3)];
        table.apply(&of_later(&Command::Apply { node, epoch, boot_id, first_seq: 1, ops: ops.clone() }));
        let held = |table: &super::super::Table| table.snapshot().claims_of(node);
        assert_eq!((held(&table), table.owner(node).map(|owner| owner.seq)), (vec![claim(1), claim(3)], Some(3)));
        table.apply(&of_later(&Command::Reset { node, epoch, boot_id, seq: 9, ops }));
        assert_eq!((held(&table), table.owner(node).map(|owner| owner.seq)), (vec![claim(1), claim(3)], Some(9)));
    }

    #[test]
    fn errors_tell_what_is_wrong() {
        let fence = Command::Fence { node: NodeId(1), epoch: Epoch(2) }.encode();
        assert_eq!(Command::decode(&fence[..16]), Err(DecodeCommandError::Short));
        assert_eq!(Command::decode(&[&fence[..], b"xy"].concat()), Err(DecodeCommandError::Trailing(2)));
        assert_eq!(Command::decode(&[9; 30]), Err(DecodeCommandError::Kind(9)));
        let mut many = Command::Reset { node: NodeId(1), epoch: Epoch(2), boot_id: BootId::default(), seq: 0, ops: vec![] }
            .encode()
            .to_vec();
        let head = many.len();
        for count in [COMMAND_OPS_MAX + 1, claims_max(KeySpace::Derp) + 1] {
            many.resize(head + count * PACKED_OP_LEN, 0);
            assert_eq!(Command::decode(&many), Err(DecodeCommandError::TooManyOps(count)));
        }
        many.truncate(many.len() - PACKED_OP_LEN);
        assert!(Command::decode(&many).is_ok());
    }
}
