//! Decides whether a node sends its clients away: pure functions of the [`Facts`]. `docs/reference/failover.md` has the same
//! table.

use causeway_proto::network::NetworkId;
use causeway_rpc::v1::Availability;

use super::facts::{Facts, Held, NetworkFacts, Offer, Peer, nearest};
use super::room::{self, Shortage};
use crate::admin::prober::Dialled;

/// Why clients might have to move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Intent {
    /// An operator drains the node.
    Drain { even_if_crowded: bool, on_trial: bool },
    /// The process is about to exit, for a rollout, a changed configuration or a signal.
    Restart,
    /// The egress budget is spent.
    SaveBudget,
    /// The node has reached a connection limit.
    Full,
    /// The node has missed a key rotation, so its clients cannot reach peers on other nodes.
    WrongMeshKey,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// Refuse new clients, and disconnect the others.
    Move,
    /// Move a few clients first, and the rest only if those arrive.
    Try,
    /// Refuse new clients, and keep the others.
    Refuse,
    /// Keep serving. For a restart that means until the process exits.
    Serve(Obstacle),
}

/// Why clients would be worse off if this node refused them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("its proxy would still accept connections, so clients would not try another node")]
    Proxy,
    #[error("no other node can take its clients")]
    NoOtherNode,
    #[error("one of its clients may reach no other node")]
    ConfinedClient,
    /// Clients have no other entry in their map. The text includes the remedy.
    #[error("{0}")]
    NoEntry(String),
    #[error(transparent)]
    Shortage(Shortage),
}

/// The peers that could take clients for `intent`. The caller then asks each for its `Offer`.
pub(super) fn candidates(intent: Intent, mut peers: Vec<Peer>, has_links: bool) -> Vec<Peer> {
    if intent == Intent::WrongMeshKey {
        // With the wrong mesh key, this node is connected to no peer, so do not filter by connection.
        return peers;
    }
    peers.retain(|peer| peer.is_connected || peer.is_proven);
    match intent {
        // Consider only this region: another region has its own bill, and is further from the clients.
        Intent::SaveBudget => {
            peers.retain(|peer| peer.is_neighbour && peer.is_connected && peer.availability == Availability::Open);
            peers
        }
        Intent::Drain { .. } if has_links => peers,
        Intent::Drain { even_if_crowded: true, .. } => Vec::new(),
        Intent::Drain { .. } | Intent::Restart => nearest(&peers, |peer| peer).into_iter().cloned().collect(),
        Intent::Full | Intent::WrongMeshKey => peers,
    }
}

pub(super) fn decide(intent: Intent, facts: &Facts) -> Decision {
    match intent {
        // Only a shortage refuses a drain. Other obstacles become warnings, or are tested by a trial if the operator asked for
        // one.
        Intent::Drain { even_if_crowded, on_trial } => match room::shortage(facts) {
            Some(shortage) if !even_if_crowded => Decision::Serve(Obstacle::Shortage(shortage)),
            _ if on_trial && facts.clients_at_risk().next().is_some() => Decision::Try,
            _ => Decision::Move,
        },
        Intent::Restart => dead_end(facts).or_else(|| slow_move(facts)).map_or(Decision::Move, Decision::Serve),
        Intent::SaveBudget => {
            let shortage = || room::shortage(facts).or_else(|| room::stranded(facts).into_iter().next()).map(Obstacle::Shortage);
            dead_end(facts).or_else(|| missing_entry(facts)).or_else(shortage).map_or(Decision::Move, Decision::Serve)
        }
        Intent::Full | Intent::WrongMeshKey => {
            dead_end(facts).or_else(|| missing_entry(facts)).map_or(Decision::Refuse, Decision::Serve)
        }
    }
}

/// Why a refused client would reach no other node, whatever its map.
fn dead_end(facts: &Facts) -> Option<Obstacle> {
    let accepting = || facts.offers.iter().filter(|offer| offer.accepts_clients());
    if accepting().next().is_none() {
        Some(Obstacle::NoOtherNode)
    } else if facts.is_behind_proxy && !accepting().any(|offer| offer.peer.is_neighbour && offer.peer.shares_address) {
        Some(Obstacle::Proxy)
    } else {
        None
    }
}

/// The obstacle if some network's clients know no other node. Networks without connected clients count too, because the listener
/// closes for all of them.
fn missing_entry(facts: &Facts) -> Option<Obstacle> {
    facts.networks.iter().find(|network| network.is_at_risk()).map(|network| Obstacle::NoEntry(network.problem()))
}

/// Why some client would need longer to move than to wait for a restart. One that has no next entry in its region keeps dialling
/// this node for six seconds or more.
fn slow_move(facts: &Facts) -> Option<Obstacle> {
    let neighbours = || facts.offers.iter().filter(|offer| offer.peer.is_neighbour);
    if facts.has_confined_client && neighbours().next().is_none() {
        return Some(Obstacle::ConfinedClient);
    }
    // Without a link, the operator is trusted to have delivered the map of this region.
    let has_next_entry = |network: &&NetworkFacts| {
        network.held == Held::InSameRegion || (network.link.is_none() && neighbours().any(|offer| offer.accepts(network.id)))
    };
    let stuck = facts.networks.iter().filter(|network| network.clients > 0).find(|network| !has_next_entry(network))?;
    Some(Obstacle::NoEntry(format!("clients of network {} know no other relay in this region", stuck.name)))
}

/// The result of checking a node that precedes this one in the DERP map region of a guest (a client that prefers another node).
#[derive(Clone, Debug)]
pub(super) enum Earlier {
    /// The node is open and connected, so it was queried and probed.
    Asked(Offer),
    /// The node was dialled as a client would dial it, instead of being queried.
    Dialled(Peer, Dialled),
}

/// The position in `earlier` of the node at which a guest of `network` would arrive if it reconnected now. `None`: it should stay.
///
/// A client takes the first entry that accepts TCP, and tries no other if that one then fails.
pub(super) fn better_node(network: NetworkId, earlier: &[&Earlier]) -> Option<usize> {
    let position = earlier.iter().position(|node| !matches!(node, Earlier::Dialled(_, Dialled::Unreachable)))?;
    let serves = match earlier[position] {
        Earlier::Asked(offer) => offer.accepts(network),
        // Without a mesh link, guests here cannot reach that node's clients, so a successful login suffices.
        Earlier::Dialled(peer, dialled) => {
            let has_reported_obstacle = matches!(peer.availability, Availability::NotAdmitting | Availability::Throttled);
            *dialled == Dialled::LoggedIn && !peer.is_connected && !has_reported_obstacle
        }
    };
    serves.then_some(position)
}

#[cfg(test)]
mod tests;
