//! Exchanges presence with upstream derpers: those that watch this node, and those that it watches.

use std::sync::Arc;

use causeway_control::presence::ClaimError;
use causeway_proto::key::NodePublic;
use causeway_proto::presence::Rank;

use super::{ClientConnection, RegisterError, Registry};
use crate::dataplane::clients::watchers::{Elsewhere, TooManyWatchers};

impl Registry {
    /// Subscribes `watcher` to the clients of this node and of the announced nodes (`derp.md` section 5.7).
    ///
    /// # Errors
    /// [`TooManyWatchers`].
    pub fn watch(&self, watcher: &Arc<ClientConnection>) -> Result<(), TooManyWatchers> {
        let everybody_here = |tell: &mut dyn FnMut(&ClientConnection)| {
            for connection in self.active.pin().values() {
                tell(connection);
            }
        };
        self.watchers.watch(watcher, &self.elsewhere(), everybody_here, |key| self.is_here(key))
    }

    /// Updates the watchers after other nodes' claims on `key` changed.
    pub(crate) fn changed_elsewhere(&self, key: &NodePublic) {
        if self.watchers.changed_elsewhere(*key, &self.elsewhere(), |key| self.is_here(key)) {
            self.metrics.not_announced.inc();
        }
    }

    /// As [`Self::changed_elsewhere`], for all keys: nodes joined or left, or events were missed.
    pub(crate) fn all_changed_elsewhere(&self) {
        let not_announced = self.watchers.all_changed_elsewhere(&self.elsewhere(), |key| self.is_here(key));
        self.metrics.not_announced.inc_by(not_announced as u64);
    }

    /// Claims `key` for a client of a watched derper. A local client takes precedence.
    ///
    /// # Errors
    /// [`RegisterError`]; the registry is unchanged.
    pub(crate) fn derper_has(&self, key: NodePublic) -> Result<(), RegisterError> {
        let shard = self.shard(&key).lock();
        let claimed_here = shard.get(&key).is_some_and(|state| state.rank.is_some());
        let added = self.behind_derpers.add(key, claimed_here, || self.claim_behind_derper(key));
        added.map_err(|_| RegisterError::OwnerLogFull)
    }

    /// Releases the claim on `key` after the last watched derper lost it.
    pub(crate) fn derper_lost(&self, key: NodePublic) {
        let _shard = self.shard(&key).lock();
        if let Some(rank) = self.behind_derpers.remove(&key) {
            self.parts.owner_log.release(key.into(), rank, false);
        }
    }

    fn elsewhere(&self) -> Elsewhere<'_> {
        Elsewhere { view: &self.parts.view, announce: self.parts.announce }
    }

    pub(super) fn claim_behind_derper(&self, key: NodePublic) -> Result<Rank, ClaimError> {
        self.parts.owner_log.claim_behind_derper(key, self.wall_us())
    }
}
