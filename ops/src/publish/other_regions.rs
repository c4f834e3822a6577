//! The regions that a control server has from other maps. One with the same ID as the fleet's would be replaced.

use causeway_proto::derpmap::{DerpMap, Node, Region};
use serde::{Deserialize, Serialize};

use super::map::Map;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct OtherRegion {
    /// The file, URL or setting that defines it.
    pub(crate) source: String,
    pub(crate) region: Region,
}

impl OtherRegion {
    pub(crate) fn all_of(source: &str, map: DerpMap) -> impl Iterator<Item = Self> {
        let named = |(region_id, region)| Self { source: source.to_owned(), region: Region { region_id, ..region } };
        map.regions.into_iter().map(named)
    }

    /// Whether `map` uses this ID for other relays. A hand-written region that lists only servers of `map` is no conflict.
    pub(crate) fn conflicts_with(&self, map: &Map) -> bool {
        let Some(ours) = map.regions.get(&self.region.region_id) else { return false };
        let is_ours = |theirs: &Node| {
            ours.entries.iter().any(|entry| is_same_server(&entry.node, theirs) && entry.node.derp_port() == theirs.derp_port())
        };
        self.region.nodes.is_empty() || !self.region.nodes.iter().all(is_ours)
    }

    /// A warning that this region's clients get no failover from the fleet. `None` if a region of `map` replaces it, or if it has
    /// no relay.
    pub(crate) fn lack_of_failover(&self, map: &Map) -> Option<String> {
        let id = self.region.region_id;
        (!map.regions.contains_key(&id) && self.region.nodes.iter().any(|node| !node.stun_only)).then(|| {
            format!(
                "the fleet does not replace the relays of region {id} in {}: to move their clients to the fleet, remove that \
                 region, and restart Headscale",
                self.source
            )
        })
    }

    /// Describes a conflict, with the remedy.
    pub(crate) fn conflict(&self) -> String {
        format!(
            "region ID {} is already in use in {}: remove it there, or set a free `id` under `[region]` in causewayd.toml on \
             that region's servers, and restart them",
            self.region.region_id, self.source
        )
    }
}

pub(super) fn is_same_server(ours: &Node, theirs: &Node) -> bool {
    let mut addresses =
        [&theirs.host_name, &theirs.ipv4, &theirs.ipv6].into_iter().filter(|address| !matches!(address.as_str(), "" | "none"));
    ours.host_name.eq_ignore_ascii_case(&theirs.host_name)
        || ours.derp_port() == theirs.derp_port()
            && addresses.any(|address| [&ours.host_name, &ours.ipv4, &ours.ipv6].contains(&address))
}
