//! The nodes that a [`FleetClient`](super::FleetClient) may fail over to.

use std::collections::BTreeMap;
use std::path::Path;

use causeway_rpc::wire::monitor::Fleet;

use crate::base::layout::{FleetDir, NodeDir};
use crate::client::connection::Target;

#[derive(Debug)]
pub(super) struct Candidates {
    configured: Target,
    /// Empty until the configured node is in a fleet.
    fleet_id: String,
    /// Operator ports by node ID.
    addresses: BTreeMap<String, String>,
}

impl Candidates {
    pub(super) const fn new(configured: Target, fleet_id: String) -> Self {
        Self { configured, fleet_id, addresses: BTreeMap::new() }
    }

    /// Whether to look up the other nodes' operator ports with [`Self::update`]. Only an endpoint target has the credentials for
    /// them.
    pub(super) const fn needs_discovery(&self) -> bool {
        matches!(self.configured, Target::Endpoint { .. })
    }

    /// Whether a node at one of [`Self::targets`] that reports `fleet_id` may be used.
    pub(super) fn accepts(&mut self, fleet_id: &str) -> bool {
        if self.fleet_id.is_empty() {
            fleet_id.clone_into(&mut self.fleet_id);
        }
        self.fleet_id == fleet_id
    }

    /// Updates the operator addresses from `fleet`. A node that did not answer keeps its address, since it may be the first to
    /// recover.
    pub(super) fn update(&mut self, fleet: &Fleet) {
        if !fleet.health.as_ref().is_some_and(|health| self.accepts(&health.fleet_id)) {
            return;
        }
        let addresses = fleet.nodes.iter().filter_map(|node| {
            let address = node.stats.as_ref().map(|stats| &stats.operator_addr).or_else(|| self.addresses.get(&node.id))?;
            (!address.is_empty()).then(|| (node.id.clone(), address.clone()))
        });
        self.addresses = addresses.collect();
    }

    /// The targets to try in a failover, starting with the configured one.
    pub(super) fn targets(&self) -> Vec<Target> {
        let others = match &self.configured {
            _ if self.fleet_id.is_empty() => Vec::new(),
            Target::Socket(socket) => sibling_sockets(socket).unwrap_or_default(),
            Target::Endpoint { address, cert, key, ca } => {
                let endpoint = |address| Target::Endpoint { address, cert: cert.clone(), key: key.clone(), ca: ca.clone() };
                self.addresses.values().filter(|other| *other != address).cloned().map(endpoint).collect()
            }
        };
        [vec![self.configured.clone()], others].concat()
    }
}

/// The sockets of the other nodes, if `socket` belongs to a node of `causeway dev` or `causeway local`.
fn sibling_sockets(socket: &Path) -> Option<Vec<Target>> {
    let socket = std::path::absolute(socket).ok()?;
    let nodes = FleetDir::new(socket.parent()?.parent()?).ok()?.nodes().ok()?;
    let (own, others): (Vec<_>, Vec<_>) = nodes.iter().map(NodeDir::socket).partition(|other| *other == socket);
    (!own.is_empty()).then(|| others.into_iter().map(Target::Socket).collect())
}
