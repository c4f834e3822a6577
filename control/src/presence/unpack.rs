//! Unpacks operations written by any release. Only operations of unknown kinds are ignored.

use causeway_proto::presence::{self, ClaimKey, KeySpace, LogOp, UnpackError};

/// Stands in for an operation of an unknown kind. It releases nothing, because no claim has the timestamp 0.
const NO_OP: LogOp = LogOp::Release { key: ClaimKey::new(KeySpace::Derp, [0; 32]), clock_us: 0, clean: false };

/// Unpacks consecutive operations of an owner log, preserving their sequence numbers.
pub(crate) fn unpack_log(packed: &[u8]) -> Result<Vec<LogOp>, UnpackError> {
    Ok(presence::unpack_log(packed)?.map(|op| op.unwrap_or(NO_OP)).collect())
}

/// Unpacks the claims of a snapshot or reset, which have no sequence numbers.
pub(crate) fn unpack_claims(packed: &[u8]) -> Result<Vec<LogOp>, UnpackError> {
    Ok(presence::unpack_log(packed)?.filter_map(Result::ok).collect())
}
