//! Decides which of its connections a sender uses for a receiver. The decision does no I/O, and is independent of the order of
//! the connections.
//!
//! A Tailscale client has at most one connection to each region. It sends through its connection to the receiver's home region.
//! If it has none, it uses the connection on which it last received a packet from the receiver, or else dials that region.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use causeway_proto::id::{NodeId, RegionId};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Relay {
    pub(super) id: NodeId,
    pub(super) name: String,
}

#[derive(Debug, Clone)]
pub(super) struct Connection {
    pub(super) relay: Relay,
    /// The region that the client has dialled. `None` if that is unknown, because the node could not be asked and serves some
    /// clients of other regions as a substitute.
    pub(super) region: Option<RegionId>,
    pub(super) is_home: bool,
    pub(super) since_us: u64,
}

/// A region of the sender's DERP map.
#[derive(Debug, Clone)]
pub(super) struct Region {
    pub(super) code: String,
    /// The node behind the region's first entry that accepts connections.
    pub(super) first: Option<Relay>,
}

/// A node that runs, but whose clients are unknown.
#[derive(Debug, Clone)]
pub(super) struct Hidden {
    pub(super) relay: Relay,
    /// Whether the mesh is broken in both directions, so that its clients' packets cannot arrive either.
    pub(super) is_isolated: bool,
}

#[derive(Debug, Clone)]
pub(super) struct Facts {
    pub(super) sender: Vec<Connection>,
    pub(super) receiver: Vec<Connection>,
    /// Whether the sender may be Tailscale. Other software uses only the connections that it already has.
    pub(super) is_tailscale: bool,
    pub(super) regions: BTreeMap<RegionId, Region>,
    pub(super) hidden: Vec<Hidden>,
}

/// Where a packet enters the fleet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    Node(NodeId),
    /// The packet enters at no node from which it could reach the receiver.
    Nowhere,
    /// The entry point depends on the clients of this node, which cannot be asked.
    Unknown(NodeId),
}

/// Where a packet enters the fleet, with an explanation for the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Start {
    pub(crate) origin: Origin,
    pub(crate) why: String,
}

fn at(relay: &Relay, why: String) -> Start {
    Start { origin: Origin::Node(relay.id), why }
}

fn unknown(relay: &Relay, why: String) -> Start {
    Start { origin: Origin::Unknown(relay.id), why }
}

fn nowhere(why: String) -> Start {
    Start { origin: Origin::Nowhere, why }
}

/// The home connection, or else the newest.
fn best<'a>(connections: impl IntoIterator<Item = &'a Connection>) -> Option<&'a Connection> {
    connections.into_iter().min_by_key(|connection| (!connection.is_home, Reverse(connection.since_us), connection.relay.id))
}

pub(super) fn choose(facts: &Facts) -> Start {
    let hidden = facts.hidden.first().map(|hidden| &hidden.relay);
    let Some(main) = best(&facts.sender) else {
        return match hidden {
            Some(relay) => unknown(relay, format!("the sender may be connected to {}", relay.name)),
            None => nowhere("the sender is not connected to any node".to_owned()),
        };
    };
    let home = best(&facts.receiver).filter(|connection| connection.is_home);
    if let Some(home) = home.filter(|_| facts.is_tailscale) {
        return towards_home(facts, home);
    }
    if let Some(shared) = shared_connection(facts) {
        return at(&shared.relay, format!("the sender is connected to {}, in a region that both use", shared.relay.name));
    }
    match hidden {
        Some(relay) if facts.is_tailscale || facts.receiver.is_empty() => {
            unknown(relay, format!("the receiver's home may be on {}", relay.name))
        }
        _ => at(&main.relay, format!("the sender is connected to {}", main.relay.name)),
    }
}

/// The sender's connection to a node of the receiver, or else to one of its regions.
fn shared_connection(facts: &Facts) -> Option<&Connection> {
    let shares = |is_same: fn(&Connection, &Connection) -> bool| {
        best(facts.sender.iter().filter(|ours| facts.receiver.iter().any(|theirs| is_same(ours, theirs))))
    };
    let is_same_region: fn(&Connection, &Connection) -> bool =
        |ours, theirs| ours.region.is_some() && ours.region == theirs.region;
    if facts.is_tailscale && facts.receiver.iter().any(|connection| connection.is_home) {
        return shares(is_same_region);
    }
    shares(|ours, theirs| ours.relay == theirs.relay).or_else(|| shares(is_same_region))
}

fn towards_home(facts: &Facts, home: &Connection) -> Start {
    let undetermined = |connection: &Connection, whose: &str| {
        let name = &connection.relay.name;
        unknown(&connection.relay, format!("only {name} knows for which region the {whose} is connected to it"))
    };
    let Some(id) = home.region else { return undetermined(home, "receiver") };
    let region = facts.regions.get(&id);
    let code = region.map_or_else(|| id.to_string(), |region| region.code.clone());
    if let Some(Connection { relay, .. }) = best(facts.sender.iter().filter(|connection| connection.region == Some(id))) {
        return at(
            relay,
            format!("the receiver's home is {code}, and the sender's connection for that region is on {}", relay.name),
        );
    }
    if let Some(connection) = best(facts.sender.iter().filter(|connection| connection.region.is_none())) {
        return undetermined(connection, "sender");
    }

    let first = region.and_then(|region| region.first.as_ref());
    let shared = shared_connection(facts);
    if let Some(Hidden { relay, is_isolated }) = facts.hidden.iter().find(|hidden| Some(&hidden.relay) == first) {
        let (name, holder) = (&relay.name, &home.relay.name);
        if *is_isolated && shared.is_none() {
            return nowhere(format!(
                "the sender reaches the receiver's home, {code}, at {name}, which has no mesh connection with {holder}, where the \
                 receiver is"
            ));
        }
        return unknown(relay, format!("the receiver's home is {code}, and the sender may be connected to it at {name}"));
    }
    let lack = format!("the sender has no connection to the receiver's home, {code}");
    match (shared, first) {
        (Some(Connection { relay, .. }), _) => {
            at(relay, format!("{lack}, and answers through {}, in a region that both use", relay.name))
        }
        (None, Some(relay)) => at(relay, format!("{lack}, and would connect to {}", relay.name)),
        (None, None) => nowhere(format!("{lack}, and no entry of that region accepts connections")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Node N is the first entry of region N.
    fn relay(node: u64) -> Relay {
        Relay { id: NodeId(node), name: format!("n{node}") }
    }

    /// Takes nodes with their regions, the home first. Region 0 is unknown.
    fn connections(list: &[(u64, u64)]) -> Vec<Connection> {
        let connection = |(index, &(node, region)): (usize, &(u64, u64))| Connection {
            relay: relay(node),
            region: (region != 0).then_some(RegionId(region)),
            is_home: index == 0,
            since_us: node,
        };
        list.iter().enumerate().map(connection).collect()
    }

    fn facts(sender: &[(u64, u64)], receiver: &[(u64, u64)]) -> Facts {
        let regions = (1..=3).map(|id| (RegionId(id), Region { code: format!("r{id}"), first: Some(relay(id)) })).collect();
        Facts { sender: connections(sender), receiver: connections(receiver), is_tailscale: true, regions, hidden: Vec::new() }
    }

    fn hiding(node: u64, is_isolated: bool, facts: Facts) -> Facts {
        Facts { hidden: vec![Hidden { relay: relay(node), is_isolated }], ..facts }
    }

    #[test]
    fn the_origin_follows_the_senders_connections() {
        let (node, unknown) = (|id| Origin::Node(NodeId(id)), |id| Origin::Unknown(NodeId(id)));
        let other_software = |facts| Facts { is_tailscale: false, ..facts };
        for (case, mut facts, expected) in [
            ("no sender", facts(&[], &[(1, 1)]), Origin::Nowhere),
            ("no receiver", facts(&[(1, 1), (2, 2)], &[]), node(1)),
            ("connected to the home", facts(&[(1, 1), (2, 2)], &[(2, 2), (1, 1)]), node(2)),
            ("sender on a substitute", facts(&[(1, 1), (3, 2)], &[(2, 2)]), node(3)),
            ("receiver on a substitute", facts(&[(1, 1), (2, 2)], &[(1, 2)]), node(2)),
            ("dials past a shared node", facts(&[(1, 1)], &[(1, 2)]), node(2)),
            ("answers", facts(&[(1, 1)], &[(2, 2), (1, 1)]), node(1)),
            ("dials", facts(&[(1, 1)], &[(2, 2)]), node(2)),
            ("cannot dial", facts(&[(1, 1)], &[(2, 9)]), Origin::Nowhere),
            ("does not dial", other_software(facts(&[(1, 1)], &[(2, 2)])), node(1)),
            ("sender's region unknown", facts(&[(3, 0)], &[(2, 2)]), unknown(3)),
            ("unknown, but irrelevant", facts(&[(3, 0), (2, 2)], &[(2, 2)]), node(2)),
            ("receiver's region unknown", facts(&[(1, 1)], &[(2, 0)]), unknown(2)),
            ("sender may be hidden", hiding(2, true, facts(&[], &[(1, 1)])), unknown(2)),
            ("receiver may be hidden", hiding(2, true, facts(&[(1, 1)], &[])), unknown(2)),
            ("without the mesh", hiding(1, true, facts(&[(2, 2)], &[(2, 2)])), node(2)),
            ("home isolated", hiding(2, true, facts(&[(1, 1)], &[(1, 2)])), Origin::Nowhere),
            ("home isolated, but may answer", hiding(2, true, facts(&[(1, 1)], &[(3, 2), (1, 1)])), unknown(2)),
            ("home may still forward", hiding(2, false, facts(&[(1, 1)], &[(1, 2)])), unknown(2)),
        ] {
            let start = choose(&facts);
            assert_eq!(start.origin, expected, "{case}: {}", start.why);
            facts.sender.reverse();
            facts.receiver.reverse();
            assert_eq!(choose(&facts), start, "{case}");
        }
    }
}
