//! The routing decision: a pure function, which the router executes and `explain` shows to operators (`architecture.md` section
//! 2).

use causeway_proto::id::NodeId;
use causeway_proto::key::NodePublic;
use causeway_proto::packet::{PATH_LEN_MAX, Path, REDIRECTS_MAX, Route};
use causeway_proto::presence::Rank;

use crate::dataplane::forward::DropReason;
use crate::dataplane::forward::links::{flow_hash, mix};

/// Where a packet came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrival {
    /// From a client of this node, which makes this node the packet's origin.
    Client,
    /// Forwarded by an upstream derper. It is routed like a client's, but never to another derper.
    Derper,
    /// From another node of the fleet, with this header.
    Link(Route),
}

impl Arrival {
    /// Whether a derper forwarded the packet into the fleet, here or at another node. DERP allows one hop, so no other derper may
    /// get it (`derp.md` section 5.9).
    pub(super) const fn is_from_derper(&self) -> bool {
        match self {
            Self::Client => false,
            Self::Derper => true,
            Self::Link(route) => route.from_derper,
        }
    }
}

/// This node's role on a packet's path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The node at which the packet entered the fleet. It chooses the target node and the claim.
    Origin,
    /// Forwards the packet towards the target.
    Transit,
    /// The node to which the destination client is connected, or was believed to be.
    Target,
}

impl Role {
    /// The name used in the gRPC schema and in span names.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Origin => "origin",
            Self::Transit => "transit",
            Self::Target => "target",
        }
    }
}

/// A connection of a key at this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Local {
    /// Whether the connection is considered live, which means that it has not failed a liveness check.
    pub proven: bool,
    /// It belongs to an upstream derper.
    pub is_derper: bool,
}

/// The best claim of another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claimed {
    /// Its rank, which names the claiming node.
    pub rank: Rank,
    /// The client is connected to an upstream derper that the node watches.
    pub behind_derper: bool,
}

/// The state that a decision reads.
pub trait Tables {
    /// The active connection of `key` here.
    fn local(&self, key: &NodePublic) -> Option<Local>;
    /// The best usable claim of another node that is not excluded; clients of upstream derpers come last.
    fn prefer(&self, key: &NodePublic, excluded: &dyn Fn(NodeId) -> bool) -> Option<Claimed>;
    /// The node that recently sent packets from `key`, whose claim may not have arrived yet.
    fn seen_at(&self, _key: &NodePublic) -> Option<NodeId> {
        None
    }
    /// Whether an upstream derper that this node has a link to holds the key.
    fn derper_holds(&self, key: &NodePublic) -> bool;
    /// Whether the direct link to `node` is up.
    fn link_is_up(&self, node: NodeId) -> bool;
    /// Neighbours that are one step closer to `target`, in order of their ids.
    fn transits(&self, target: NodeId) -> Vec<NodeId>;
}

/// The inputs of a decision that come from the packet.
#[derive(Clone, Copy, Debug)]
pub struct RouteQuery<'a> {
    /// Sender.
    pub src: &'a NodePublic,
    /// Destination.
    pub dst: &'a NodePublic,
    /// Where it came from.
    pub arrival: &'a Arrival,
    /// The local connection has just closed, so decide as if there were none.
    pub ignore_local: bool,
}

/// What to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Queue it for the active local connection.
    Deliver,
    /// Send it over the link to `next_hop`.
    Forward {
        /// The target, or a transit node.
        next_hop: NodeId,
        /// The rank of the chosen claim, which names the target.
        rank_used: Rank,
        /// Redirects so far, this one included.
        redirects: u8,
    },
    /// Queue it for the upstream derper that has the key.
    ToDerper,
    /// Drop it.
    Drop {
        /// Why the packet is dropped.
        reason: DropReason,
        /// Whether to notify the packet's first node that the claim it used is stale.
        tell_origin: bool,
    },
}

/// What to do, and why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decision {
    /// This node's role on the packet's path.
    pub role: Role,
    /// What to do.
    pub action: Action,
    /// The reason, for display.
    pub why: &'static str,
}

/// The most claims that are tried, if the nodes of the better ones are unreachable.
const CLAIMS_TRIED_MAX: usize = 4;

/// Decides what to do with a packet. Depends only on its arguments.
pub fn decide(own: NodeId, tables: &impl Tables, query: &RouteQuery<'_>) -> Decision {
    match query.arrival {
        Arrival::Client | Arrival::Derper => decide_at_origin(own, tables, query),
        Arrival::Link(route) if route.path.contains(own) => {
            drop_it(Role::Transit, DropReason::Loop, "the packet has already visited this node")
        }
        Arrival::Link(route) if route.target == own => decide_at_target(own, tables, query, route),
        Arrival::Link(route) => decide_in_transit(own, tables, query, route),
    }
}

fn decide_at_origin(own: NodeId, tables: &impl Tables, query: &RouteQuery<'_>) -> Decision {
    let role = Role::Origin;
    let local = local(tables, query);
    if local == Some(true) {
        return Decision { role, action: Action::Deliver, why: "the key has a verified live connection on this node" };
    }
    let choice = choose(own, tables, query, &Path::default());
    match choice.exit {
        Some(Exit::Node { rank_used, next_hop }) => {
            let direct = next_hop == rank_used.node;
            let why = if direct { "the preferred claim" } else { "the preferred claim; its direct link is down" };
            return Decision { role, action: Action::Forward { next_hop, rank_used, redirects: 0 }, why };
        }
        Some(Exit::Derper) => return to_derper(role),
        None => {}
    }
    if local.is_some() {
        return Decision {
            role,
            action: Action::Deliver,
            why: "the connection on this node is suspect, but no other claim is reachable",
        };
    }
    if choice.any {
        return drop_it(role, DropReason::LinkDown, "no link to any node that claims the key, and no transit node");
    }
    match query.arrival {
        Arrival::Derper => drop_it(role, DropReason::UnknownDestOnForward, "no client of the fleet has the key"),
        Arrival::Client | Arrival::Link(_) => drop_it(role, DropReason::UnknownDest, "the key has no valid claim"),
    }
}

fn decide_at_target(own: NodeId, tables: &impl Tables, query: &RouteQuery<'_>, route: &Route) -> Decision {
    let role = Role::Target;
    let local = local(tables, query);
    if local == Some(true) {
        return Decision { role, action: Action::Deliver, why: "the key has a verified live connection on this node" };
    }
    let may_redirect = route.redirects < REDIRECTS_MAX && route.path.as_slice().len() < PATH_LEN_MAX;
    let exit = if may_redirect { choose(own, tables, query, &route.path).exit } else { derper(tables, query) };
    match exit {
        Some(Exit::Node { rank_used, next_hop }) => {
            let why = "no verified connection on this node; redirected to the best claim on a node not yet visited";
            return Decision { role, action: Action::Forward { next_hop, rank_used, redirects: route.redirects + 1 }, why };
        }
        Some(Exit::Derper) => return to_derper(role),
        None => {}
    }
    if local.is_some() {
        return Decision {
            role,
            action: Action::Deliver,
            why: "the connection on this node is suspect, but no other claim remains",
        };
    }
    let action = Action::Drop { reason: DropReason::Stale, tell_origin: true };
    Decision { role, action, why: "the key is not on this node and the packet cannot be redirected; the origin node is notified" }
}

fn decide_in_transit(own: NodeId, tables: &impl Tables, query: &RouteQuery<'_>, route: &Route) -> Decision {
    let role = Role::Transit;
    if route.path.as_slice().len() >= PATH_LEN_MAX {
        return drop_it(role, DropReason::PathFull, "the packet has reached the hop limit");
    }
    if route.path.contains(route.target) {
        return drop_it(role, DropReason::Loop, "the packet has already visited its target node");
    }
    match next_hop(own, tables, query, route.target, &route.path) {
        Some(next_hop) => {
            let action = Action::Forward { next_hop, rank_used: route.rank_used, redirects: route.redirects };
            Decision { role, action, why: "forwarded towards its target node" }
        }
        None => drop_it(role, DropReason::LinkDown, "no link to the target node, and no transit node"),
    }
}

/// Whether the key's local connection is proven live, or `None` if it has no usable one.
fn local(tables: &impl Tables, query: &RouteQuery<'_>) -> Option<bool> {
    if query.ignore_local {
        return None;
    }
    let local = tables.local(query.dst)?;
    // DERP allows only one hop between derpers.
    let derper_to_derper = local.is_derper && query.arrival.is_from_derper();
    (!derper_to_derper).then_some(local.proven)
}

struct Choice {
    /// Where the best reachable claim leads.
    exit: Option<Exit>,
    /// Whether the key has any claim.
    any: bool,
}

enum Exit {
    /// Over the link to `next_hop`, towards the node of the claim.
    Node { rank_used: Rank, next_hop: NodeId },
    /// To an upstream derper that this node has a link to.
    Derper,
}

/// The route to a linked derper that has the key, unless the packet came from a derper.
fn derper(tables: &impl Tables, query: &RouteQuery<'_>) -> Option<Exit> {
    (!query.arrival.is_from_derper() && tables.derper_holds(query.dst)).then_some(Exit::Derper)
}

/// Chooses the best claim of a reachable node that is neither this one nor on the path. Derpers' clients come last, and among
/// them this node prefers a derper to which it has a link itself.
fn choose(own: NodeId, tables: &impl Tables, query: &RouteQuery<'_>, path: &Path) -> Choice {
    let mut unreachable = [own; CLAIMS_TRIED_MAX];
    for tried in 0..CLAIMS_TRIED_MAX {
        let skipped = &unreachable[..tried];
        let excluded = |node: NodeId| node == own || path.contains(node) || skipped.contains(&node);
        let claimed = tables.prefer(query.dst, &excluded);
        let Some(Claimed { rank: rank_used, behind_derper }) = claimed else {
            let exit = derper(tables, query);
            if exit.is_some() || tried > 0 {
                return Choice { exit, any: tried > 0 };
            }
            return Choice { exit: seen(own, tables, query, path), any: false };
        };
        if behind_derper {
            if query.arrival.is_from_derper() {
                return Choice { exit: None, any: tried > 0 };
            }
            if let Some(exit) = derper(tables, query) {
                return Choice { exit: Some(exit), any: true };
            }
        }
        if let Some(next_hop) = next_hop(own, tables, query, rank_used.node, path) {
            return Choice { exit: Some(Exit::Node { rank_used, next_hop }), any: true };
        }
        unreachable[tried] = rank_used.node;
    }
    Choice { exit: derper(tables, query), any: true }
}

/// The route for an unclaimed key whose packets recently came from another node. The route's rank has clock 0, which no real
/// claim has.
fn seen(own: NodeId, tables: &impl Tables, query: &RouteQuery<'_>, path: &Path) -> Option<Exit> {
    let node = tables.seen_at(query.dst).filter(|node| *node != own && !path.contains(*node))?;
    let next_hop = next_hop(own, tables, query, node, path)?;
    Some(Exit::Node { rank_used: Rank { clock_us: 0, node }, next_hop })
}

/// The direct link if it is up, or else a transit node that reaches the target. A flow always uses the same one, to preserve
/// order.
fn next_hop(own: NodeId, tables: &impl Tables, query: &RouteQuery<'_>, target: NodeId, path: &Path) -> Option<NodeId> {
    if tables.link_is_up(target) {
        return Some(target);
    }
    // This node and the transit must both fit on the path.
    if path.as_slice().len() + 2 > PATH_LEN_MAX {
        return None;
    }
    let flow = flow_hash(query.src, query.dst);
    tables
        .transits(target)
        .into_iter()
        .filter(|node| *node != own && *node != target && !path.contains(*node) && tables.link_is_up(*node))
        .max_by_key(|node| mix(flow ^ node.0))
}

const fn to_derper(role: Role) -> Decision {
    Decision { role, action: Action::ToDerper, why: "the key is connected to a derper that this node watches" }
}

const fn drop_it(role: Role, reason: DropReason, why: &'static str) -> Decision {
    Decision { role, action: Action::Drop { reason, tell_origin: false }, why }
}

#[cfg(test)]
mod tests;
