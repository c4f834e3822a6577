//! Limits on the number of claims and owners.

use std::collections::BTreeMap;

use causeway_proto::presence::{ClaimKey, KeySpace, LogOp};

use super::spaces::PerSpace;

/// Maximum number of DERP clients per node: 1.2 times its default connection limit (`threat-model.md` section 4.4).
pub const CLIENTS_PER_OWNER_MAX: usize = 60_000;
/// Maximum number of certificate digests per node. Each stands for a tx3 target, which holds a connection like a DERP client.
pub const CERTIFICATES_PER_OWNER_MAX: usize = 60_000;
/// Maximum number of sessions per node. Each has a connection, or had one recently.
pub const SESSIONS_PER_OWNER_MAX: usize = 60_000;
/// Maximum number of connection ids per node.
pub const CONNECTION_IDS_PER_OWNER_MAX: usize = 100_000;

/// Indexed by [`KeySpace`].
const CLAIMS_MAX: [usize; KeySpace::ALL.len()] =
    [CLIENTS_PER_OWNER_MAX, CERTIFICATES_PER_OWNER_MAX, SESSIONS_PER_OWNER_MAX, CONNECTION_IDS_PER_OWNER_MAX];

/// Maximum number of claims per node, over all key spaces.
pub const CLAIMS_PER_OWNER_MAX: usize = CLAIMS_MAX[0] + CLAIMS_MAX[1] + CLAIMS_MAX[2] + CLAIMS_MAX[3];

/// Maximum number of nodes with presence. A fleet is designed for 64.
pub const OWNERS_MAX: usize = 1024;

/// Maximum number of claims per node in one key space, independent of the other spaces.
#[must_use]
pub const fn claims_max(space: KeySpace) -> usize {
    CLAIMS_MAX[space as usize]
}

/// A node would exceed [`claims_max`] in this key space.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("more than {} {} of one node", claims_max(self.0), self.0.keys())]
pub struct TooManyClaims(pub KeySpace);

/// Checks that an owner with `held` claims stays within the limits at every step of `ops`.
///
/// `clock_of` returns the timestamp of the owner's current claim on a key.
pub(super) fn check_claims_max(
    held: &PerSpace<usize>,
    ops: &[LogOp],
    clock_of: impl Fn(&ClaimKey) -> Option<u64>,
) -> Result<(), TooManyClaims> {
    if KeySpace::ALL.iter().all(|space| held[*space] + ops.len() <= claims_max(*space)) {
        return Ok(());
    }
    let mut clocks: BTreeMap<&ClaimKey, Option<u64>> = BTreeMap::new();
    let mut counts = *held;
    for op in ops {
        let space = op.key().space();
        let clock = clocks.entry(op.key()).or_insert_with(|| clock_of(op.key()));
        match op {
            LogOp::Claim { clock_us, .. } => {
                counts[space] += usize::from(clock.is_none());
                *clock = (*clock).max(Some(*clock_us));
            }
            LogOp::Release { clock_us, .. } if *clock == Some(*clock_us) => {
                counts[space] -= 1;
                *clock = None;
            }
            LogOp::Release { .. } => {}
        }
        if counts[space] > claims_max(space) {
            return Err(TooManyClaims(space));
        }
    }
    Ok(())
}
