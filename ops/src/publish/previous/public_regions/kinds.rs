//! Builds copies and aliases, and recognises them in a published map.

use std::collections::{BTreeMap, BTreeSet};

use causeway_proto::derpmap::cross_listing::{is_substitute, substitutes};
use causeway_proto::derpmap::{DerpMap, Node, NodeAddress, Region};
use causeway_proto::id::RegionId;

use crate::publish::previous::suffix::without_suffix;

/// No entry of the fleet has such a name. The `@` makes it a substitute, which a link neither probes nor asks for the map.
const COPY_ENDING: &str = "@public";
const ALIAS_CODE: &str = "former";
const ALIAS_NAME: &str = "Former public region";
/// In one copy or alias.
pub(crate) const ENTRIES_MAX: usize = 4;
const LABEL_LEN_MAX: usize = 64;

/// Tailscale leaves the IDs from 900 to self-hosted relays.
pub(crate) const fn is_public_id(id: RegionId) -> bool {
    id.0 > 0 && id.0 < 900
}

/// A region of Tailscale's map, with only what a client needs to connect. `None` if it is invalid or has no relay.
pub(crate) fn copy(id: RegionId, public: &Region) -> Option<Region> {
    let mut relays: Vec<&Node> = public.nodes.iter().filter(|node| !node.stun_only).collect();
    // Another order must not count as a change.
    relays.sort_by_key(|node| (&node.host_name, &node.name));
    let entry = |(index, node): (usize, &Node)| Node {
        name: format!("{id}-{}{COPY_ENDING}", index + 1),
        region_id: id,
        host_name: node.host_name.clone(),
        cert_name: node.cert_name.clone(),
        ipv4: address(node.ipv4()),
        ipv6: address(node.ipv6()),
        stun_port: -1,
        derp_port: node.derp_port,
        can_port80: node.can_port80,
        ..Node::default()
    };
    let region = Region {
        region_id: id,
        region_code: Some(label(&public.region_code)).filter(|code| !code.is_empty()).unwrap_or_else(|| id.to_string()),
        region_name: label(&public.region_name),
        avoid: public.avoid,
        no_measure_no_home: public.no_measure_no_home,
        nodes: relays.into_iter().take(ENTRIES_MAX).enumerate().map(entry).collect(),
        ..Region::default()
    };
    let is_valid = DerpMap { regions: [(id, region.clone())].into(), ..DerpMap::default() }.validate().is_ok();
    (is_valid && is_public_id(id) && !region.nodes.is_empty()).then_some(region)
}

fn address<A: ToString>(address: NodeAddress<A>) -> String {
    match address {
        NodeAddress::Fixed(address) => address.to_string(),
        NodeAddress::Dns => String::new(),
        NodeAddress::Disabled => "none".to_owned(),
    }
}

fn label(text: &str) -> String {
    text.chars().filter(|c| c.is_alphanumeric() || " -.,()".contains(*c)).take(LABEL_LEN_MAX).collect()
}

/// `own` has the fleet's relays, by region.
pub(crate) fn alias(id: RegionId, own: &BTreeMap<RegionId, Vec<Node>>) -> Region {
    let mut nodes = substitutes(id, own, ENTRIES_MAX);
    nodes.truncate(ENTRIES_MAX);
    Region {
        region_id: id,
        region_code: ALIAS_CODE.to_owned(),
        region_name: ALIAS_NAME.to_owned(),
        no_measure_no_home: true,
        nodes,
        ..Region::default()
    }
}

pub(crate) fn is_copy(region: &Region) -> bool {
    region.nodes.iter().any(|node| without_suffix(node).name.ends_with(COPY_ENDING))
}

fn is_alias(region: &Region) -> bool {
    region.region_code == ALIAS_CODE && region.region_name == ALIAS_NAME && region.nodes.iter().all(is_substitute)
}

pub(crate) fn copy_ids(map: &DerpMap) -> BTreeSet<RegionId> {
    map.regions.iter().filter(|(_, region)| is_copy(region)).map(|(id, _)| *id).collect()
}

pub(crate) fn alias_ids(map: &DerpMap) -> BTreeSet<RegionId> {
    map.regions.iter().filter(|(_, region)| is_alias(region)).map(|(id, _)| *id).collect()
}

/// The regions that lead to the fleet's nodes.
pub(crate) fn without_copies(mut map: DerpMap) -> DerpMap {
    map.regions.retain(|_, region| !is_copy(region));
    map
}

/// The regions of the fleet's own map.
pub(crate) fn fleet_part(mut map: DerpMap) -> DerpMap {
    map.regions.retain(|_, region| !is_copy(region) && !is_alias(region));
    map
}
