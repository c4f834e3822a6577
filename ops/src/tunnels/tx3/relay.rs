//! The address of a fleet's tx3 relays.

use std::collections::BTreeSet;

use causeway_client::tx3::Address;
use causeway_rpc::v1::{ListNodesRequest, NodeRecord, NodeSummary};

use crate::base::failure::Failure;
use crate::client::connection::Settings;

/// Maximum number of nodes in an address. With several, it stays valid while nodes come and go.
pub(crate) const PLACES_MAX: usize = 3;

/// The key of the tx3 relay in a node's map of listeners.
const LISTENER: &str = "tx3";

/// The relay address of the connected node, extended with other nodes. Any one of them is enough to connect.
pub(crate) async fn relay_of_node(settings: &Settings, places_max: usize) -> Result<Address, Failure> {
    let mut operator = settings.open().await?;
    let status = operator.node_status().await?;
    let address = status.listeners.unwrap_or_default().by_name.remove(LISTENER).unwrap_or_default();
    if address.is_empty() {
        return Err(Failure::NotFound("the node has no tx3 relay: tx3.listen is not set".to_owned()));
    }
    let not_yet =
        |_| Failure::Unreachable("the node's tx3 relay has no certificate yet: `causeway node get` shows why".to_owned());
    let address: Address = address.parse().map_err(not_yet)?;
    let nodes = operator.list_nodes(ListNodesRequest {}).await?.into_inner().nodes;
    let own = status.node.unwrap_or_default();
    let others = nodes.iter().filter(|node| node.heard && node.node.as_ref().is_some_and(|node| node.node_id != own.node_id));
    Ok(with_others(address, region(&own), others, places_max))
}

fn region(node: &NodeRecord) -> u64 {
    node.region.as_ref().map_or(0, |region| region.id)
}

/// Extends the address with nodes from `others`, starting with one from each other region.
fn with_others<'a>(own: Address, own_region: u64, others: impl Iterator<Item = &'a NodeSummary>, places_max: usize) -> Address {
    let mut seen = BTreeSet::from([own_region]);
    let relays = others.filter_map(|node| {
        let relay: Address = node.doors.get(LISTENER)?.parse().ok()?;
        let region = region(node.node.as_ref()?);
        (relay.digest == own.digest).then(|| (region, relay.places().to_vec()))
    });
    let (first, rest): (Vec<_>, Vec<_>) = relays.partition(|(region, _)| seen.insert(*region));
    let others = first.into_iter().chain(rest).flat_map(|(_, places)| places);
    let places: Vec<_> = own.places().iter().cloned().chain(others).take(places_max).collect();
    match places.len() {
        1 => own,
        _ => Address::from_places(own.digest, places).unwrap_or(own),
    }
}

#[cfg(test)]
mod tests {
    use causeway_rpc::v1::Region;

    use super::*;

    #[test]
    fn an_address_names_the_same_relay_in_other_regions_first() {
        let digest = "ungWv48Bz-pBQUDeXa4iI7ADYaOWF3qctBD_YfIAFa0";
        let node = |name: &str, id: u64, digest: &str| NodeSummary {
            node: Some(NodeRecord { region: Some(Region { id, ..Region::default() }), ..NodeRecord::default() }),
            doors: [(LISTENER.to_owned(), format!("tx3-rst://{name}:7000/{digest}"))].into(),
            ..NodeSummary::default()
        };
        let others = [
            node("a-2", 1, digest),
            node("b-1", 2, digest),
            node("b-2", 2, digest),
            node("c-1", 3, &digest.replace('u', "v")),
            node("d-1", 4, digest),
            NodeSummary::default(),
        ];
        let own: Address = format!("tx3-rst://a-1:7000/{digest}").parse().expect("an address");
        let named = |places_max| with_others(own.clone(), 1, others.iter(), places_max).to_string();
        assert_eq!(named(1), own.to_string());
        assert_eq!(named(3), format!("tx3:{digest}/rst/a-1:7000/rst/b-1:7000/rst/d-1:7000/"));
        assert_eq!(named(9).matches("rst/").count(), 5);
    }
}
