//! The passes that built the map before `plan`, kept for one commit to show that both yield the same maps.
#![allow(dead_code, unreachable_pub, clippy::all, clippy::pedantic, clippy::nursery)]

mod comparison;
mod failover;
mod own_port;
mod public_regions {
    pub(crate) mod arrange;
    pub(crate) mod kinds;
}
mod suffix;

mod other_regions {
    pub(in crate::publish) use crate::publish::other_regions::is_same_server;
}

mod verify {
    use causeway_client::Endpoint;
    use causeway_proto::derpmap::{DerpMap, Node};
    /// All that a client's connection depends on. A cross-listed node has several names.
    pub(crate) fn server(node: &Node) -> Option<Endpoint> {
        Endpoint::of_node(node).map(|endpoint| Endpoint { name: format!("{}:{}", endpoint.host_name, endpoint.port), ..endpoint })
    }

    pub(crate) fn nodes(map: &DerpMap) -> impl Iterator<Item = &Node> {
        map.regions.values().flat_map(|region| &region.nodes)
    }
}

mod source {
    use causeway_proto::derpmap::DerpMap;
    use causeway_proto::id::RegionId;
    use causeway_rpc::wire::tokens::RelayFacts;
    use std::collections::BTreeMap;
    #[derive(Debug, Clone, Default)]
    pub(crate) struct Fetched {
        pub(crate) map: DerpMap,
        /// The regions whose entries a failover map leaves as they are.
        pub(crate) fixed_regions: Vec<RegionId>,
        /// The names of the nodes that the fleet reaches, and that accept clients.
        pub(crate) heard: Vec<String>,
        /// The names of the nodes that run, but fail the fleet's probes or cannot admit this network's clients.
        pub(crate) broken: Vec<String>,
        /// Every member by its name, listed or not. Empty without a link token, and if a node before 0.5.0 has answered.
        pub(crate) relays: BTreeMap<String, RelayFacts>,
        pub(crate) held_back: Vec<String>,
        pub(crate) warnings: Vec<String>,
    }

    impl Fetched {
        /// What a member has reported about itself. `None` if the answering node has no report of it, or either is older than 0.5.0.
        pub(crate) fn facts_of(&self, relay: &str) -> Option<&RelayFacts> {
            self.relays.get(relay).filter(|facts| !facts.clients.is_empty())
        }
    }
}

mod versions {
    use super::suffix::{add_suffix, without_suffix};
    use causeway_proto::derpmap::{DerpMap, Node};
    use sha2::{Digest, Sha256};
    /// Names the entries of `map` so that the page can tell them from their earlier versions in `file` and `page`.
    pub(crate) fn add_digests(map: &mut DerpMap, file: &DerpMap, page: Option<&DerpMap>) {
        for entry in map.regions.values_mut().flat_map(|region| &mut region.nodes) {
            let written = entries_beside(entry, file);
            let shown = page.map_or(&[][..], |page| entries_beside(entry, page));
            if let Some(same) = written.iter().find(|old| without_suffix(old) == *entry) {
                entry.name.clone_from(&same.name);
            } else if written.iter().chain(shown).any(|old| visible(&without_suffix(old)) == visible(entry)) {
                let digest = Sha256::digest(serde_json::json!(entry).to_string());
                add_suffix(entry, &data_encoding::HEXLOWER.encode(&digest[..4]));
            }
        }
    }

    /// The entries that `map` has in the region of `entry`.
    fn entries_beside<'a>(entry: &Node, map: &'a DerpMap) -> &'a [Node] {
        map.regions.get(&entry.region_id).map_or(&[], |region| &region.nodes)
    }

    /// What the page shows of an entry. Addresses and pins are hidden.
    pub(crate) fn visible(node: &Node) -> Node {
        Node {
            name: node.name.clone(),
            region_id: node.region_id,
            host_name: node.host_name.clone(),
            derp_port: node.derp_port,
            stun_port: node.stun_port,
            ..Node::default()
        }
    }
}
