//! Determines which other nodes the clients of a network know, from the DERP maps that its `causeway link` processes report.

use causeway_proto::derpmap::{DerpMap, Region};
use causeway_proto::network::NetworkId;
use causeway_rpc::wire::tokens::ControlServer;

use super::facts::{Held, LinkFacts, Offer};
use super::snapshot::{Relay, Snapshot};
use crate::admin::links::Link;

/// Whether the clients of `network` hold an entry for a node that accepts them, and the state of the `causeway link` whose map is
/// worst.
pub(super) fn judge(network: NetworkId, links: &[Link], fleet: &Snapshot, offers: &[Offer]) -> (Held, Option<LinkFacts>) {
    let accepting = || offers.iter().filter(|offer| offer.accepts(network));
    let by_logins = accepting().map(|offer| held_by_logins(network, offer)).max().unwrap_or(Held::No);
    let working: Vec<&Relay> =
        fleet.others.iter().filter(|relay| accepting().any(|offer| offer.peer.node == relay.peer.node)).collect();

    let has_written_no_other = |link: &Link| link.written.as_deref().is_some_and(|map| held_in(map, fleet, &working) == Held::No);
    let by_link = |link: &Link| match link.served.as_deref().map(|served| held_in(served, fleet, &working)) {
        // Clients may have received a newer map since this `causeway link` stopped.
        Some(Held::No) if !link.is_alive && (by_logins.is_yes() || !has_written_no_other(link)) => by_logins,
        Some(held) => held,
        None => by_logins,
    };
    let Some(worst) = links.iter().min_by_key(|link| by_link(link)) else { return (by_logins, None) };
    let (held, has_candidate) = (by_link(worst), !working.is_empty());
    let delivers = worst.is_alive && !worst.has_problems && worst.server != ControlServer::Headscale;
    let link = LinkFacts {
        next_step: worst.next_step(),
        is_delivering: held == Held::No && has_candidate && delivers,
        needs_this_node: has_candidate && links.iter().any(|link| link.is_alive && has_written_no_other(link)),
        has_candidate,
    };
    (held, Some(link))
}

/// Infers the map from logins: if clients of `network` are connected to the peer, their map has an entry for it.
fn held_by_logins(network: NetworkId, offer: &Offer) -> Held {
    if !offer.in_use.contains(&network) {
        Held::Unknown
    } else if offer.peer.is_neighbour {
        Held::InSameRegion
    } else {
        Held::InOtherRegion
    }
}

fn held_in(map: &DerpMap, fleet: &Snapshot, working: &[&Relay]) -> Held {
    let judge = |region: &Region| {
        if !region.nodes.iter().any(|entry| working.iter().any(|other| other.is_reached_by(entry))) {
            Held::No
        } else if region.region_id == fleet.own.region || region.nodes.iter().any(|entry| entry.name == fleet.own.entry.name) {
            Held::InSameRegion
        } else if region.no_measure_no_home {
            Held::No
        } else {
            Held::InOtherRegion
        }
    };
    map.regions.values().map(judge).max().unwrap_or(Held::No)
}
