//! Consistency checks of the registry.

use super::Registry;

impl Registry {
    /// The number of keys with several local connections, and the number of those connections.
    #[must_use]
    pub(crate) fn duplicates(&self) -> (usize, usize) {
        let mut duplicates = (0, 0);
        for shard in &self.shards {
            for state in shard.lock().values().filter(|state| state.connections.len() > 1) {
                duplicates = (duplicates.0 + 1, duplicates.1 + state.connections.len());
            }
        }
        duplicates
    }

    /// Describes each inconsistency between the registry, its gauges and the owner log. Blocks logins while it scans all clients.
    #[must_use]
    pub(crate) fn contradictions(&self) -> Vec<String> {
        let mut found = Vec::new();
        // Cannot deadlock: the shards are locked in order, and no other code holds two.
        let shards: Vec<_> = self.shards.iter().map(|shard| shard.lock()).collect();
        let states = || shards.iter().flat_map(|shard| shard.iter());
        let active = self.active.pin();
        for (key, state) in states() {
            if active.get(key) != state.connections.active() {
                found.push(format!("{key}: packets are not routed to its active connection"));
            }
            if state.rank != self.parts.owner_log.rank_of(&(*key).into()) {
                found.push(format!("{key}: the connection on this node does not match the claim in the owner log"));
            }
        }
        let connected = states().count();
        if active.len() != connected {
            found.push(format!("packets are delivered to {} keys, but {connected} are connected", active.len()));
        }
        let clients = states().filter(|(_, state)| state.rank.is_some()).count() + self.departed.claimed();
        let claimed = self.parts.owner_log.clients();
        if clients != claimed {
            found.push(format!("the owner log claims {claimed} keys, but {clients} are connected"));
        }
        let connections: usize = states().map(|(_, state)| state.connections.len()).sum();
        let gauge = self.metrics.connections.get();
        if i64::try_from(connections) != Ok(gauge) {
            found.push(format!("{connections} connections, but the gauge reports {gauge}"));
        }
        found
    }
}
