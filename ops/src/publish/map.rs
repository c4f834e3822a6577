//! A DERP map whose entries have roles. It is parsed from the wire format once, and rendered to it once.
//!
//! The published map is also the only state that `causeway link` keeps, so [`Map::parse`] reads back exactly what [`Map::render`]
//! wrote.

mod entry;

use std::collections::{BTreeMap, BTreeSet};

use causeway_client::Endpoint;
use causeway_proto::derpmap::entry_name::{ALIAS_CODE, ALIAS_NAME};
use causeway_proto::derpmap::{self, DerpMap, HomeParams};
use causeway_proto::id::RegionId;
use serde::{Deserialize, Serialize};

pub(crate) use self::entry::{Entry, Role, Suffix};

/// Whether `id` is in the range of Tailscale's public regions. The IDs from 900 on are for self-hosted relays.
pub(crate) const fn is_public_id(id: RegionId) -> bool {
    id.0 > 0 && id.0 < 900
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "DerpMap", into = "DerpMap")]
pub(crate) struct Map {
    pub(crate) regions: BTreeMap<RegionId, Region>,
    home_params: Option<HomeParams>,
    omit_default_regions: bool,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Region {
    /// The region's ID, names, position and flags. `nodes` is empty.
    pub(crate) labels: derpmap::Region,
    /// The entries, in the order in which clients try them.
    pub(crate) entries: Vec<Entry>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Fleet,
    /// Lists Tailscale's public relays without STUN, so clients choose it only if no STUN server answers.
    PublicCopy,
    /// Has the ID of a public region that Headscale no longer serves, and lists relays of the fleet. No client chooses it.
    Alias,
}

impl Map {
    pub(crate) fn parse(map: &DerpMap) -> Self {
        let region = |region: &derpmap::Region| Region {
            labels: derpmap::Region { nodes: Vec::new(), ..region.clone() },
            entries: region.nodes.iter().map(Entry::parse).collect(),
        };
        Self {
            regions: map.regions.iter().map(|(id, wire)| (*id, region(wire))).collect(),
            home_params: map.home_params.clone(),
            omit_default_regions: map.omit_default_regions,
        }
    }

    /// The map that clients get.
    pub(crate) fn render(&self) -> DerpMap {
        self.render_with(|_| true, |entry| Some(entry.render()))
    }

    /// The map that `causeway link` reports to the fleet: only the entries that lead to the fleet's nodes, without their
    /// suffixes.
    pub(crate) fn render_for_fleet(&self) -> DerpMap {
        let entry = |entry: &Entry| (!entry.is_copy()).then(|| entry.with_suffix(Suffix::None).render());
        self.render_with(|region| region.kind() != Kind::PublicCopy, entry)
    }

    fn render_with(&self, is_included: impl Fn(&Region) -> bool, node: impl Fn(&Entry) -> Option<derpmap::Node>) -> DerpMap {
        let mut regions = BTreeMap::new();
        for (id, region) in self.regions.iter().filter(|(_, region)| is_included(region)) {
            let nodes = region.entries.iter().filter_map(&node).collect();
            regions.insert(*id, derpmap::Region { nodes, ..region.labels.clone() });
        }
        DerpMap { regions, home_params: self.home_params.clone(), omit_default_regions: self.omit_default_regions }
    }

    /// This map's settings with other regions.
    pub(crate) fn with_regions(&self, regions: impl IntoIterator<Item = Region>) -> Self {
        Self {
            regions: regions.into_iter().map(|region| (region.id(), region)).collect(),
            home_params: self.home_params.clone(),
            omit_default_regions: self.omit_default_regions,
        }
    }

    pub(crate) fn regions_of(&self, kind: Kind) -> impl Iterator<Item = &Region> {
        self.regions.values().filter(move |region| region.kind() == kind)
    }

    pub(crate) fn ids_of(&self, kind: Kind) -> BTreeSet<RegionId> {
        self.regions_of(kind).map(Region::id).collect()
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.regions.values().flat_map(|region| &region.entries)
    }

    /// The entries of a region. Empty if there is no such region.
    pub(crate) fn entries_of(&self, id: RegionId) -> &[Entry] {
        self.regions.get(&id).map_or(&[], |region| &region.entries)
    }

    /// Each node of the fleet once, in its own region.
    pub(crate) fn own_entries(&self) -> impl Iterator<Item = &Entry> {
        self.entries().filter(|entry| entry.role == Role::Own)
    }

    /// The reverse proxy that is listed beside the own port of `relay`.
    pub(crate) fn proxy_of(&self, relay: &str) -> Option<&Entry> {
        self.entries().filter(|entry| entry.is_proxy() && entry.relay == relay).last()
    }

    /// The endpoint that each node advertises. For a node that has both a reverse proxy and a direct port (`--own-port`), that is
    /// the proxy.
    pub(crate) fn advertised_endpoints(&self) -> impl Iterator<Item = Endpoint> {
        self.own_entries().filter_map(|own| {
            let advertised = own.with_port_of(self.proxy_of(&own.relay).unwrap_or(own));
            Endpoint::of_node(&advertised.with_suffix(Suffix::None).render())
        })
    }

    /// Whether some region has entries that must come after its own.
    pub(crate) fn has_failover(&self) -> bool {
        self.regions.values().any(Region::is_cross_listed) || self.entries().any(|entry| entry.role == Role::ByName)
    }
}

impl From<DerpMap> for Map {
    fn from(map: DerpMap) -> Self {
        Self::parse(&map)
    }
}

impl From<Map> for DerpMap {
    fn from(map: Map) -> Self {
        map.render()
    }
}

impl Region {
    pub(crate) fn alias(region_id: RegionId, entries: Vec<Entry>) -> Self {
        let labels = derpmap::Region {
            region_id,
            region_code: ALIAS_CODE.to_owned(),
            region_name: ALIAS_NAME.to_owned(),
            no_measure_no_home: true,
            ..derpmap::Region::default()
        };
        Self { labels, entries }
    }

    pub(crate) const fn id(&self) -> RegionId {
        self.labels.region_id
    }

    pub(crate) fn with_entries(&self, entries: Vec<Entry>) -> Self {
        Self { labels: self.labels.clone(), entries }
    }

    pub(crate) fn kind(&self) -> Kind {
        if self.entries.iter().any(|entry| entry.role == Role::Public) {
            Kind::PublicCopy
        } else if self.labels.region_code == ALIAS_CODE && self.labels.region_name == ALIAS_NAME && self.is_retired() {
            Kind::Alias
        } else {
            Kind::Fleet
        }
    }

    /// Whether the region has no node of its own. The fleet keeps such a region in its map for a while, with the nodes
    /// of others.
    pub(crate) fn is_retired(&self) -> bool {
        self.entries.iter().all(|entry| entry.role != Role::Own)
    }

    /// The region's own node that was moved to the end, against the order by name, because it runs on the same server as
    /// `causeway link`.
    pub(crate) fn listed_last(&self) -> Option<&Entry> {
        let entries = || self.entries.iter().filter(|entry| !entry.is_copy());
        let own: Vec<&Entry> = entries().take_while(|entry| entry.role == Role::Own).collect();
        let (last, before) = own.split_last()?;
        // An outage moves a node behind the substitutes too, and gives it a suffix.
        let is_moved_by_outage = last.suffix != Suffix::None && entries().all(|entry| entry.role != Role::Substitute);
        (!is_moved_by_outage && before.iter().any(|entry| entry.relay > last.relay)).then_some(last)
    }

    /// Whether the region has both own nodes and substitutes.
    pub(crate) fn is_cross_listed(&self) -> bool {
        self.entries.iter().any(|entry| entry.role == Role::Substitute) && !self.is_retired()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::publish::testing::{entries, map};

    #[test]
    fn the_fleet_is_told_only_the_entries_that_lead_to_it() {
        let published = map("1-1@public | a~2 a+stun1 b@902~0badcafe a@proxy");
        assert_eq!(entries(&Map::parse(&published.render_for_fleet())), "a b@902 a@proxy");
    }

    proptest! {
        #[test]
        fn any_name_is_rendered_as_it_was_parsed(
            name in "(a|balanced|@|@901|@902|@proxy|@public|@placeholder|\\+stun|~|0|1|.){0,6}",
            stun_only: bool,
        ) {
            let node = derpmap::Node { name, stun_only, region_id: RegionId(901), ..derpmap::Node::default() };
            prop_assert_eq!(Entry::parse(&node).render(), node);
        }
    }
}
