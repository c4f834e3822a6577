//! Finds the clients that use this node as a substitute for their preferred one.

use causeway_control::NodeEntry;
use causeway_proto::derpmap::entry_name::EntryName;
use causeway_proto::id::RegionId;
use causeway_rpc::wire::monitor::Displacement;

use super::Monitor;
use crate::admin::links::{lacks_family_of, relays};
use crate::base::lifecycle::clock::now;
use crate::dataplane::clients::ClientConnection;

impl Monitor {
    /// Describes which node the client would have preferred, and when it may return there. `None` if this node is its first
    /// choice.
    pub(super) fn displacement(&self, connection: &ClientConnection) -> Option<Displacement> {
        let ideal = EntryName::parse(connection.software.ideal_node.as_deref()?);
        if ideal.relay == self.name {
            return None;
        }
        let plan = connection.return_plan();
        let wait = plan.not_before.map(|at| at.saturating_duration_since(now())).unwrap_or_default();
        let lacks_family = relays(&self.fleet_map())
            .any(|entry| entry.name == ideal.relay && lacks_family_of(entry, connection.facts().remote.ip()));
        Some(Displacement {
            lacks_family,
            from_node: ideal.relay.to_owned(),
            region_id: ideal.region.or_else(|| self.region_of(ideal.relay)).map_or(0, |region| region.0),
            failed_returns: plan.failures,
            next_return_ms: wait.as_millis().try_into().unwrap_or(u32::MAX),
        })
    }

    /// The number of connections that have a [`Self::displacement`].
    pub(super) fn displaced_clients(&self) -> u64 {
        if !self.registry.is_substitute() {
            return 0;
        }
        let connections = self.registry.real_connections();
        connections.iter().filter(|connection| self.displacement(connection).is_some()).count() as u64
    }

    /// The DERP map region that lists the node `name` under that name. In single-region mode, this differs from the node's
    /// configured region.
    pub(super) fn region_of(&self, name: &str) -> Option<RegionId> {
        let map = self.fleet_map();
        let listing = map.regions.iter().find(|(_, region)| region.nodes.iter().any(|entry| entry.name == name));
        let unlisted = || self.others.all().iter().find(|node| node.record.name == name).map(NodeEntry::region_id);
        listing.map(|(id, _)| *id).or_else(unlisted)
    }
}
