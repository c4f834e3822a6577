//! Interprets the DERP map entries of a relay that is reachable both through a proxy and on a direct port of its own.
//!
//! `causeway link` lists the direct port as `NAME`, and the proxy as `NAME@proxy`.

use causeway_proto::derpmap::entry_name::{EntryName, PROXY_ENDING};
use causeway_proto::derpmap::{DerpMap, Node};

use super::{Links, relays};

/// The entry of the relay's proxy, if `entry` is that relay's direct port.
pub(super) fn proxy_of<'a>(entry: &Node, map: &'a DerpMap) -> Option<&'a Node> {
    map.regions.get(&entry.region_id)?.nodes.iter().find(|other| other.name.strip_suffix(PROXY_ENDING) == Some(&entry.name))
}

/// Whether the relay `name` is listed with a direct port, and clients try another relay before its proxy in every region.
fn bypasses_proxy(map: &DerpMap, name: &str) -> bool {
    let is_its = |entry: &&Node| EntryName::parse(&entry.name).relay == name;
    let is_proxy = |entry: &Node| EntryName::parse(&entry.name).is_proxy;
    let has_own_port = relays(map).filter(is_its).any(is_proxy);
    has_own_port
        && map.regions.values().all(|region| {
            let mut tried = region.nodes.iter().filter(|entry| !entry.stun_only);
            // Assume that the relay's direct port refuses connections, so that clients skip it.
            tried.find(|entry| !is_its(entry) || is_proxy(entry)).is_none_or(|entry| !is_its(&entry))
        })
}

impl Links {
    /// Whether clients reach another relay at once if the relay `name` refuses them, although its proxy still accepts them.
    pub(crate) fn all_bypass_proxy_of(&self, name: &str) -> bool {
        self.cover_every_network()
            && self.all().iter().all(|link| link.served.as_ref().is_some_and(|map| bypasses_proxy(map, name)))
    }
}

#[cfg(test)]
mod tests {
    use causeway_proto::derpmap::Region;
    use causeway_proto::id::RegionId;

    use super::*;

    #[test]
    fn a_proxy_is_bypassed_only_if_another_relay_precedes_it_everywhere() {
        for (regions, expected) in [
            ("a b@1 a@proxy | b a@2 a@2@proxy", true),
            ("a b a@proxy | c", true),
            ("a b@1 | b a@2", false),
            ("a a@proxy | b", false),
            ("a@proxy b a", false),
            ("a b@1 a@proxy | a@2 a@2@proxy b", false),
        ] {
            let mut map = DerpMap::default();
            for (id, names) in (1..).map(RegionId).zip(regions.split('|')) {
                let nodes = names.split_whitespace().map(|name| Node { name: name.to_owned(), ..Node::default() }).collect();
                map.regions.insert(id, Region { nodes, ..Region::default() });
            }
            assert_eq!(bypasses_proxy(&map, "a"), expected, "{regions}");
        }
    }
}
