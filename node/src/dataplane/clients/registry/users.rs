//! Which clients depend on this node.

use std::collections::BTreeSet;
use std::sync::Arc;

use causeway_proto::network::NetworkId;

use super::{ClientConnection, Registry};

impl Registry {
    /// The connections of all clients, excluding derpers and probers such as `causeway doctor`.
    pub(crate) fn real_connections(&self) -> Vec<Arc<ClientConnection>> {
        let mut connections = self.connections();
        connections.retain(|connection| !connection.facts.is_prober);
        connections
    }

    /// The networks of [`Self::real_connections`].
    pub(crate) fn networks_in_use(&self) -> BTreeSet<NetworkId> {
        self.real_connections().iter().map(|connection| connection.network).collect()
    }

    /// Whether any client is connected here only because it could not reach the node that it prefers.
    pub(crate) fn is_substitute(&self) -> bool {
        self.metrics.not_ideal_connections.get() > 0
    }
}
