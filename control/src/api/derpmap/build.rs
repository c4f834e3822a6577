//! Builds the DERP map. Equal states give equal maps, ordered by region ID and node name.

use std::collections::BTreeMap;

use causeway_proto::derpmap::cross_listing::{balancer_name, substitutes};
use causeway_proto::derpmap::{DerpMap, HomeParams, Node, Region};
use causeway_proto::id::RegionId;
use causeway_rpc::v1;

use crate::base::level::Feature;
use crate::raft::fleet_state::FleetState;
use crate::raft::map_state::{MapState, Nodes, is_relay, region_id};

/// The map of the fleet; `None` if it has no node to list.
pub(crate) fn build(fleet: &FleetState) -> Option<DerpMap> {
    let state = &fleet.derp_map;
    let places = places(state, &fleet.nodes);
    if places.is_empty() {
        return None;
    }
    let own = places.iter().map(|(id, place)| (*id, place.nodes.clone())).collect();
    let mut map = DerpMap {
        omit_default_regions: !state.settings.as_ref().is_some_and(|settings| settings.merge_default_regions),
        home_params: home_params(state),
        ..DerpMap::default()
    };
    for (id, place) in &places {
        let mut region = new_region(*id, &place.region, state);
        region.nodes.clone_from(&place.nodes);
        if mode_of(state, *id) == v1::DerpMapMode::CrossListed {
            region.nodes.extend(substitutes(*id, &own, per_region(fleet, places.len())));
        }
        map.regions.insert(*id, region);
    }
    // Clients whose home is a retired region stay reachable there, through substitute nodes, until they choose another home.
    for (id, region) in state.retired.iter().filter(|(id, _)| !places.contains_key(id)) {
        let mut region = new_region(*id, region, state);
        region.no_measure_no_home = true;
        region.nodes = substitutes(*id, &own, 1);
        map.regions.insert(*id, region);
    }
    Some(map)
}

/// A node's own entry in the DERP map. `None` if its record has no relay endpoint.
#[must_use]
pub fn entry(record: &v1::NodeRecord) -> Option<Node> {
    record.relay.as_ref().map(|relay| new_node(record.name.clone(), region_id(record), relay))
}

/// Updates a node's record from a DERP map entry: the inverse of [`entry`]. The node's name, region and DERP key are not changed.
pub fn set_entry(record: &mut v1::NodeRecord, entry: &Node) {
    if let Some(relay) = &mut record.relay {
        *relay = v1::RelayEndpoint { derp_public_key: relay.derp_public_key.clone(), ..endpoint(entry) };
    }
}

pub(crate) fn endpoint(entry: &Node) -> v1::RelayEndpoint {
    v1::RelayEndpoint {
        host_name: entry.host_name.clone(),
        cert_name: entry.cert_name.clone(),
        ipv4: entry.ipv4.clone(),
        ipv6: entry.ipv6.clone(),
        stun_port: entry.stun_port,
        stun_only: entry.stun_only,
        derp_port: entry.derp_port().unwrap_or_default().into(),
        insecure_for_tests: entry.insecure_for_tests,
        can_port80: entry.can_port80,
        ..v1::RelayEndpoint::default()
    }
}

/// The DERP map entry of a region's load balancer, through which clients reach all its nodes. `None` if it has no balancer.
#[must_use]
pub fn balancer_entry(map: &DerpMap, region: RegionId) -> Option<&Node> {
    let name = balancer_name(region);
    map.regions.get(&region)?.nodes.iter().find(|node| node.name == name)
}

/// The entry by which clients reach a node whenever it is listed: that of its balancer, or its own.
pub(crate) fn published_entry(state: &MapState, record: &v1::NodeRecord) -> Option<Node> {
    let settings = state.settings.as_ref().filter(|_| state.mode() == v1::DerpMapMode::SingleRegion);
    let region =
        settings.and_then(|settings| settings.single_region.as_ref()).map_or(region_id(record), |single| RegionId(single.id));
    match balancer(state, region) {
        Some(balancer) => is_relay(record).then(|| new_node(balancer_name(region), region, balancer)),
        None => entry(record),
    }
}

/// A region and its own nodes, before any cross-listing.
struct Place {
    region: v1::Region,
    nodes: Vec<Node>,
}

fn places(state: &MapState, nodes: &Nodes) -> BTreeMap<RegionId, Place> {
    let mut places: BTreeMap<RegionId, Place> =
        state.regions(nodes).into_iter().map(|(id, region)| (id, Place { region, nodes: Vec::new() })).collect();
    let single = state.mode() == v1::DerpMapMode::SingleRegion;
    for record in state.listed(nodes) {
        let own = region_id(record);
        let id = if single { places.keys().next().copied().unwrap_or(own) } else { own };
        if let (Some(place), Some(relay)) = (places.get_mut(&id), &record.relay) {
            place.nodes.push(new_node(record.name.clone(), id, relay));
        }
    }
    for (id, place) in &mut places {
        if let Some(balancer) = balancer(state, *id) {
            place.nodes = vec![new_node(balancer_name(*id), *id, balancer)];
        }
    }
    places
}

/// The mode of a region: its own setting, or else the fleet's.
fn mode_of(state: &MapState, region: RegionId) -> v1::DerpMapMode {
    let of_region = state.region_settings(region).filter(|settings| settings.mode.is_some());
    of_region.map_or_else(|| state.mode(), v1::DerpRegionSettings::mode)
}

/// The load balancer of a balanced region. A region of a balanced fleet is listed as plain until its balancer is set.
fn balancer(state: &MapState, region: RegionId) -> Option<&v1::RelayEndpoint> {
    let balanced = mode_of(state, region) == v1::DerpMapMode::Balanced;
    state.region_settings(region).filter(|_| balanced)?.balancer.as_ref()
}

/// The regions in the map that have the mode `balanced` but no balancer.
pub(crate) fn without_balancer(state: &MapState, nodes: &Nodes) -> Vec<RegionId> {
    let lacks = |id: &RegionId| mode_of(state, *id) == v1::DerpMapMode::Balanced && balancer(state, *id).is_none();
    state.regions(nodes).into_keys().filter(lacks).collect()
}

/// The number of nodes that a cross-listed region includes from each other region. `regions` is the number of regions in the map.
fn per_region(fleet: &FleetState, regions: usize) -> usize {
    match fleet.derp_map.settings.as_ref().map_or(0, |settings| settings.cross_listed_per_region) {
        // With only one other region, list two of its nodes, because one may be drained. Releases without maintenance leases list
        // only one, so wait until the fleet's feature level rules them out.
        0 if regions == 2 && fleet.level() >= Feature::Leases.level() => 2,
        0 => 1,
        set => set as usize,
    }
}

fn new_region(id: RegionId, region: &v1::Region, state: &MapState) -> Region {
    let settings = state.region_settings(id);
    Region {
        region_id: id,
        region_code: region.code.clone(),
        region_name: if region.name.is_empty() { region.code.clone() } else { region.name.clone() },
        latitude: region.latitude.unwrap_or_default(),
        longitude: region.longitude.unwrap_or_default(),
        avoid: settings.is_some_and(|settings| settings.avoid),
        no_measure_no_home: settings.is_some_and(|settings| settings.no_measure_no_home),
        nodes: Vec::new(),
    }
}

pub(crate) fn new_node(name: String, region: RegionId, relay: &v1::RelayEndpoint) -> Node {
    Node {
        name,
        region_id: region,
        host_name: relay.host_name.clone(),
        cert_name: relay.cert_name.clone(),
        ipv4: relay.ipv4.clone(),
        ipv6: relay.ipv6.clone(),
        stun_port: relay.stun_port,
        stun_only: relay.stun_only,
        derp_port: i32::try_from(relay.derp_port).unwrap_or_default(),
        insecure_for_tests: relay.insecure_for_tests,
        can_port80: relay.can_port80,
        ..Node::default()
    }
}

/// The region scores for the DERP map. Once an operator has stored any settings, the scores are always sent, even if empty,
/// because clients keep their old scores if the map has none.
fn home_params(state: &MapState) -> Option<HomeParams> {
    let settings = state.settings.as_ref()?;
    let scores = settings.regions.iter().filter_map(|region| Some((RegionId(region.id), region.score?))).collect();
    Some(HomeParams { region_score: Some(scores) })
}

#[cfg(test)]
mod tests;
