//! Which clients use this node as a substitute.

use causeway_control::NodeEntry;
use causeway_proto::id::RegionId;
use causeway_rpc::wire::monitor::Displacement;

use super::Monitor;
use crate::base::lifecycle::clock::now;
use crate::dataplane::clients::ClientConnection;

impl Monitor {
    /// `None` if this node is the client's first choice.
    pub(super) fn displacement(&self, connection: &ClientConnection) -> Option<Displacement> {
        let ideal = connection.software.ideal_node.as_deref()?;
        let plan = connection.return_plan();
        let wait = plan.not_before.map(|at| at.saturating_duration_since(now())).unwrap_or_default();
        let displacement = Displacement {
            failed_returns: plan.failures,
            next_return_ms: wait.as_millis().try_into().unwrap_or(u32::MAX),
            ..parse(ideal, |name| self.region_of(name))
        };
        (displacement.from_node != self.name).then_some(displacement)
    }

    /// The number of connections that have a [`Self::displacement`].
    pub(super) fn displaced_clients(&self) -> u64 {
        if !self.registry.is_substitute() {
            return 0;
        }
        let connections = self.registry.real_connections();
        connections.iter().filter(|connection| self.displacement(connection).is_some()).count() as u64
    }

    /// The region of the DERP map that has the node `name` as its own. In single-region mode, that is not the node's region.
    pub(super) fn region_of(&self, name: &str) -> Option<RegionId> {
        let map = self.fleet_map();
        let listing = map.regions.iter().find(|(_, region)| region.nodes.iter().any(|entry| entry.name == name));
        let unlisted = || self.others.all().iter().find(|node| node.record.name == name).map(NodeEntry::region_id);
        listing.map(|(id, _)| *id).or_else(unlisted)
    }
}

/// `ideal` is `NAME` or `NAME@REGION`. The region is 0 if it is unknown.
fn parse(ideal: &str, region_of: impl Fn(&str) -> Option<RegionId>) -> Displacement {
    let (name, region) = match ideal.split_once('@') {
        Some((name, region)) => (name, region.parse().ok().map(RegionId)),
        None => (ideal, region_of(ideal)),
    };
    Displacement { from_node: name.to_owned(), region_id: region.map_or(0, |region| region.0), ..Displacement::default() }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_published_name_yields_its_node_and_region(name in "[a-z0-9.-]{1,20}", id in 1..1000_u64) {
            for (ideal, region_id) in [(name.clone(), 1000), (format!("{name}@{id}"), id)] {
                let parsed = parse(&ideal, |_| Some(RegionId(1000)));
                prop_assert_eq!((&parsed.from_node, parsed.region_id), (&name, region_id));
            }
        }

        #[test]
        fn any_text_yields_a_part_of_it(ideal in ".*") {
            prop_assert!(ideal.starts_with(&parse(&ideal, |_| None).from_node));
        }
    }
}
