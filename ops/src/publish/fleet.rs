//! What `causeway link` knows about the fleet: its DERP map, and the state of each relay. No I/O.

use std::collections::BTreeMap;

use causeway_proto::id::RegionId;
use causeway_rpc::wire::tokens::{NetworkClients, RelayFacts};

use super::map::{Entry, Kind, Map, Region, Role};
use super::other_regions::is_same_server;

#[derive(Debug, Clone, Default)]
pub(super) struct Fleet {
    pub(super) map: Map,
    /// The regions whose entries a failover map leaves as they are.
    pub(super) fixed_regions: Vec<RegionId>,
    /// The names of the nodes that the fleet reaches, and that accept clients.
    pub(super) heard: Vec<String>,
    /// The names of the nodes that run, but fail the fleet's probes or cannot admit this network's clients.
    pub(super) broken: Vec<String>,
    /// The names of the nodes that have announced their shutdown, and are not back yet.
    pub(super) shut_down: Vec<String>,
    /// The names of the nodes in service that run on the same server as `causeway link`.
    pub(super) beside_link: Vec<String>,
    /// The names of the nodes whose host name resolves to their published addresses.
    pub(super) named: Vec<String>,
    /// Every member by name, whether or not the map lists it. Empty without a link token, or if the answering node runs a release
    /// before 0.5.0.
    pub(super) relays: BTreeMap<String, RelayFacts>,
    /// Why entries are missing from `map`, or are not the fleet's latest.
    pub(super) held_back: Vec<String>,
    pub(super) warnings: Vec<String>,
}

impl Fleet {
    /// Reconstructs the fleet from the `published` map. This replaces the fleet's answer if `causeway link` starts while there is
    /// no quorum.
    pub(super) fn behind(published: &Map) -> Self {
        let mut fleet = Self::default();
        let mut regions = Vec::new();
        for region in published.regions_of(Kind::Fleet) {
            if !region.is_cross_listed() {
                fleet.fixed_regions.push(region.id());
            }
            let mut entries: Vec<Entry> = region.entries.iter().filter(|entry| !entry.is_copy()).cloned().collect();
            // Undo any reordering for outages. The fleet lists a region's own nodes first, by name.
            let last = region.listed_last();
            entries.sort_by_key(|entry| match entry.role {
                Role::Own => (u8::from(last == Some(entry)), entry.relay.clone()),
                _ => (2, String::new()),
            });
            regions.push(region.with_entries(entries));
        }
        Self { map: published.with_regions(regions), ..fleet }
    }

    /// Removes the nodes from `heard` that have another address in the `latest` map. They do not work at the one in `map`.
    pub(super) fn forget_moved(&mut self, latest: &Map) {
        let place = |map: &Map, name: &String| {
            let node = &map.own_entries().find(|entry| entry.relay == *name)?.node;
            Some([&node.host_name, &node.ipv4, &node.ipv6].map(String::clone))
        };
        self.heard.retain(|name| place(latest, name).is_none_or(|new| place(&self.map, name) == Some(new)));
    }

    /// What a member has reported about itself. `None` if the answering node has no report of it.
    pub(super) fn facts_of(&self, relay: &str) -> Option<&RelayFacts> {
        self.relays.get(relay).filter(|facts| !facts.clients.is_empty())
    }

    /// This network's clients on a relay. A relay that reports nothing is assumed to have the clients of its own region.
    pub(super) fn clients_of(&self, relay: &str) -> NetworkClients {
        let reported = self.facts_of(relay).and_then(|facts| facts.clients.first());
        reported.cloned().unwrap_or_else(|| NetworkClients { as_first_entry: true, ..NetworkClients::default() })
    }

    /// The entries of `published` whose nodes are still members, but which the fleet no longer lists.
    pub(super) fn unlisted<'a>(&self, published: &'a Map) -> Vec<&'a Entry> {
        let is_member = |old: &Entry| self.relays.contains_key(&old.relay) && !self.fixed_regions.contains(&old.node.region_id);
        let replaces = |new: &Entry, old: &Entry| {
            new.is_version_of(old) || (is_same_server(&new.node, &old.node) && new.node.derp_port() == old.node.derp_port())
        };
        published.own_entries().filter(|old| is_member(old) && !self.map.entries().any(|new| replaces(new, old))).collect()
    }

    /// Whether the order of substitutes depends on an RTT that is still missing, from or to a relay that is not in `known`.
    pub(super) fn lacks_new_rtt(&self, known: &Map) -> bool {
        let members = || self.map.own_entries().filter(|entry| self.relays.contains_key(&entry.relay));
        let is_unmeasured = |from: &Entry, to: &Entry| {
            let region = to.node.region_id;
            from.node.region_id != region && !self.relays[&from.relay].rtts_ms.contains_key(&region.0)
        };
        let mut new = members().filter(|entry| known.own_entries().all(|old| old.relay != entry.relay));
        self.map.regions.len() > 2 && new.any(|new| members().any(|other| is_unmeasured(new, other) || is_unmeasured(other, new)))
    }
}

/// Whether some of a relay's `clients` may be connected to its `entry` through `region`.
pub(super) fn may_use(clients: &NetworkClients, region: &Region, entry: &Entry) -> bool {
    // If Headscale shuffles the region, any of its own entries may be the first.
    let may_be_first = region.entries.first() == Some(entry) || (entry.role == Role::Own && !entry.node.stun_only);
    let is_named = |entry: &Entry| !entry.is_copy() && clients.ideal_nodes.contains(&entry.name());
    (clients.as_first_entry && may_be_first) || region.entries.iter().any(is_named)
}
