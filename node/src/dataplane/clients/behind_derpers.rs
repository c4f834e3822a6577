//! The keys that this node claims (announces to the fleet as reachable here) for clients of the `derper` servers that it watches.
//!
//! A node has one claim per key. A local client takes the claim over and returns it on disconnect, each in a single batch of the
//! owner log (the node's published list of claims), so the key is never seen unclaimed. Callers hold the lock of the key's shard.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use causeway_control::presence::ClaimError;
use causeway_proto::key::NodePublic;
use causeway_proto::presence::Rank;
use parking_lot::Mutex;

/// The rank of each key's claim, or `None` while a local client holds the claim.
#[derive(Debug, Default)]
pub(super) struct BehindDerpers(Mutex<HashMap<NodePublic, Option<Rank>>>);

impl BehindDerpers {
    /// Records that a derper has `key`. Calls `claim` unless the key is `connected` locally.
    pub(super) fn add(
        &self,
        key: NodePublic,
        connected: bool,
        claim: impl FnOnce() -> Result<Rank, ClaimError>,
    ) -> Result<(), ClaimError> {
        if let Entry::Vacant(entry) = self.0.lock().entry(key) {
            entry.insert(if connected { None } else { Some(claim()?) });
        }
        Ok(())
    }

    /// Records that no derper has `key` any more. Returns the claim to release, if any.
    pub(super) fn remove(&self, key: &NodePublic) -> Option<Rank> {
        self.0.lock().remove(key).flatten()
    }

    /// Records that a local client has claimed `key`.
    pub(super) fn connected(&self, key: &NodePublic) {
        if let Some(rank) = self.0.lock().get_mut(key) {
            *rank = None;
        }
    }

    /// Handles the disconnect of the last local client of `key`. If a derper has the key too, calls `claim` and returns true.
    pub(super) fn left(&self, key: &NodePublic, claim: impl FnOnce() -> Result<Rank, ClaimError>) -> bool {
        let mut ranks = self.0.lock();
        let Some(rank) = ranks.get_mut(key) else { return false };
        // Cannot hit the limit, because the key is already claimed.
        *rank = claim().ok();
        rank.is_some()
    }
}
