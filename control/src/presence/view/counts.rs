//! Counts of keys and claims, maintained on every change so that reading them needs no scan.
//!
//! Claims are counted per owner, and included in the totals while the owner is valid. A key is counted once however many nodes
//! claim it, so its entry records how it was counted. When an owner's validity changes, the [sweep](super::sweep) recounts its
//! keys.

use std::collections::BTreeMap;

use causeway_proto::id::NodeId;
use causeway_proto::presence::{ClaimKey, KeySpace};

use super::PresenceView;
use super::claims::{Claim, Claims, KeyCounts, KeyStatus};
use super::entry::is_valid;
use super::writer::Writer;

/// The totals of a key space, counting only valid claims.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PresenceCounts {
    /// Distinct keys.
    pub keys: usize,
    /// Distinct keys claimed by a node in the observer's region.
    pub keys_in_region: usize,
    /// Claims.
    pub claims: usize,
    /// Claims with the home flag.
    pub home_claims: usize,
    /// The number of claims of each node that has any.
    pub by_node: BTreeMap<NodeId, usize>,
}

impl PresenceView {
    /// Returns the totals of a key space.
    #[must_use]
    pub fn count(&self, space: KeySpace) -> PresenceCounts {
        let writer = self.writer.lock();
        let KeyCounts { present, in_region } = writer.keys[space];
        let mut counts = PresenceCounts { keys: present, keys_in_region: in_region, ..PresenceCounts::default() };
        for (owner, entry) in writer.owners.iter().zip(self.owners.load().iter()) {
            let held = owner.counts[space];
            if held.claims > 0 && entry.validity.is_valid() {
                counts.claims += held.claims;
                counts.home_claims += held.home;
                counts.by_node.insert(owner.node, held.claims);
            }
        }
        counts
    }

    /// Stores the claims on a key, and updates the key counts.
    pub(super) fn put(&self, writer: &mut Writer, key: &ClaimKey, claims: Vec<Claim>) {
        let map = self.claims[key.space()].pin();
        let old = map.get(key.bytes()).map(Claims::status).unwrap_or_default();
        let new = self.status(&claims);
        writer.keys[key.space()].count(old, new);
        match Claims::from_vec(claims, new) {
            Some(claims) => map.insert(*key.bytes(), claims),
            None => map.remove(key.bytes()),
        };
    }

    pub(super) fn status(&self, claims: &[Claim]) -> KeyStatus {
        let owners = self.owners.load();
        let mut valid = claims.iter().filter(|claim| is_valid(&owners, claim)).peekable();
        let present = valid.peek().is_some();
        KeyStatus { present, in_region: valid.any(|claim| owners[usize::from(claim.owner)].region == Some(self.region)) }
    }
}

#[cfg(test)]
mod tests;
