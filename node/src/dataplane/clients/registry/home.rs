//! Which clients have this node as their home.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use causeway_proto::key::NodePublic;

use super::{ClientConnection, KeyState, Registry};

/// A change of home this soon after login counts as part of connecting, not as a move (`derp.md` section 5.4).
const HOME_MOVE_AFTER: Duration = Duration::from_secs(5);

impl Registry {
    /// Records whether `connection` is its client's home, and updates the key's claim.
    pub fn note_preferred(&self, connection: &Arc<ClientConnection>, preferred: bool, now: Instant) {
        let mut shard = self.shard(&connection.facts.key).lock();
        let Some(state) = shard.get_mut(&connection.facts.key) else { return };
        // An evicted connection is no longer in the set.
        if !state.connections.iter().any(|member| member == connection)
            || connection.preferred.swap(preferred, Ordering::Relaxed) == preferred
        {
            return;
        }
        self.metrics.home_changed(preferred, now.saturating_duration_since(connection.connected_at) > HOME_MOVE_AFTER);
        self.publish_home(connection.facts.key, state);
    }

    /// Whether a connection of `key` here is its client's home.
    #[must_use]
    pub fn is_home(&self, key: &NodePublic) -> bool {
        self.any_home(key, |_| true)
    }

    /// Pings the home connections of `key`, without affecting routing.
    pub(crate) fn probe_home(&self, key: &NodePublic) {
        self.any_home(key, |connection| {
            connection.probe();
            false
        });
    }

    /// Whether a home connection of `key` sent anything at `at` or later.
    #[must_use]
    pub(crate) fn is_home_heard_since(&self, key: &NodePublic, at: Instant) -> bool {
        self.any_home(key, |connection| connection.proof.is_heard_since(at))
    }

    fn any_home(&self, key: &NodePublic, is_it: impl Fn(&ClientConnection) -> bool) -> bool {
        if !self.is_here(key) {
            return false;
        }
        let shard = self.shard(key).lock();
        let mut connections = shard.get(key).into_iter().flat_map(|state| state.connections.iter());
        connections.any(|connection| connection.preferred.load(Ordering::Relaxed) && is_it(connection))
    }

    pub(super) fn publish_home(&self, key: NodePublic, state: &mut KeyState) {
        let home = state.connections.iter().any(|connection| connection.preferred.load(Ordering::Relaxed));
        if home == state.home || state.rank.is_none() {
            return;
        }
        state.home = home;
        state.rank = self.parts.owner_log.set_home(key.into(), home, self.wall_us());
    }
}
