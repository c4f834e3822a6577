//! Clients that connect, move and send packets. Invariant 3: reachability.
//!
//! Each packet is walked through the production routing decision at every node, with that node's own presence view.

use std::rc::Rc;
use std::time::Duration;

use causeway_control::presence::PresenceView;
use causeway_node::internals::{Action, Arrival, Claimed, Local, RouteQuery, Tables, decide};
use causeway_proto::id::NodeId;
use causeway_proto::key::NodePublic;
use causeway_proto::packet::{PATH_LEN_MAX, Path, Route};
use causeway_proto::presence::Rank;
use rand::Rng;
use rand::seq::IndexedRandom;

use crate::process::Process;
use crate::world::{Checked, World, invariant};

const CLIENTS: usize = 6;
/// After any fault or repair, routes and status are right again within this.
pub(crate) const BOUND: Duration = Duration::from_secs(15);
/// In a stable network, a client that has connected is reachable within this.
pub(crate) const LOGIN_BOUND: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Clients {
    pub(crate) connections: [Option<Connection>; CLIENTS],
    pub(crate) frozen: bool,
    pub(crate) delivered: u64,
}

#[derive(Clone, Copy)]
pub(crate) struct Connection {
    pub(crate) key: NodePublic,
    pub(crate) machine: usize,
    /// When the process that it is connected to started.
    process: Duration,
    pub(crate) rank: Rank,
    pub(crate) since: Duration,
}

struct NodeTables<'a> {
    view: &'a PresenceView,
    holds_destination: bool,
    link_is_up: &'a dyn Fn(NodeId) -> bool,
}

impl Tables for NodeTables<'_> {
    fn local(&self, _: &NodePublic) -> Option<Local> {
        self.holds_destination.then_some(Local { proven: true, is_derper: false })
    }

    fn prefer(&self, key: &NodePublic, excluded: &dyn Fn(NodeId) -> bool) -> Option<Claimed> {
        self.view.prefer(&(*key).into(), excluded).map(|best| Claimed { rank: best.rank, behind_derper: best.behind_derper })
    }

    fn derper_holds(&self, _: &NodePublic) -> bool {
        false
    }

    fn link_is_up(&self, node: NodeId) -> bool {
        (self.link_is_up)(node)
    }

    fn transits(&self, target: NodeId) -> Vec<NodeId> {
        self.view.transits(target)
    }
}

impl World {
    /// The process that a client is connected to, unless it has exited.
    pub(crate) fn holder(&self, connection: &Connection) -> Option<Rc<Process>> {
        self.process(connection.machine).filter(|process| process.started_at == connection.process)
    }

    /// Whether the node of `from` has an address for `to`, and the network carries packets there.
    fn has_packet_link(&self, from: usize, to: NodeId) -> bool {
        self.machine_of(to.0).is_some_and(|to| {
            self.has_address(from, to) && self.process(to).is_some() && self.hardware.lock().carries_packets(from, to)
        })
    }

    /// Whether `to` has dialled `from`, which can then send on that connection.
    fn has_reverse_link(&self, from: usize, to: NodeId) -> bool {
        self.process(from)
            .zip(self.host_of(to))
            .is_some_and(|(own, to)| self.has_packet_link(to, own.id()) && self.are_peers(to, from))
    }

    /// Tells each control plane which of its packet links are down, as the node does.
    pub(crate) fn report_packet_links(&self) {
        for (machine, process) in self.running() {
            let heard = process.handles.view.live_nodes().borrow().to_vec();
            let dead = heard.into_iter().filter(|node| !self.has_packet_link(machine, *node));
            let others: Vec<NodeId> = process.handles.nodes.borrow().others().map(|node| node.id()).collect();
            let reversed =
                others.into_iter().filter(|node| !self.has_packet_link(machine, *node) && self.has_reverse_link(machine, *node));
            process
                .handles
                .status
                .set_packet_links(dead.map(|node| (node, "timed out".to_owned())).collect(), reversed.collect());
        }
    }

    pub(crate) fn disconnect_clients(&mut self, machine: usize) {
        for client in 0..CLIENTS {
            if let Some(old) = self.clients.connections[client].take_if(|old| old.machine == machine)
                && let Some(process) = self.holder(&old)
            {
                process.handles.owner_log.release(old.key.into(), old.rank, true);
            }
        }
    }

    pub(crate) fn move_clients(&mut self) {
        let running = self.running();
        for client in 0..CLIENTS {
            let old = self.clients.connections[client].and_then(|old| Some((old, self.holder(&old)?)));
            if old.is_some() && (self.clients.frozen || !self.rng.random_ratio(1, 25)) {
                continue;
            }
            if let Some((old, process)) = old {
                process.handles.owner_log.release(old.key.into(), old.rank, true);
            }
            let key = NodePublic::from_bytes([client as u8 + 1; 32]);
            self.clients.connections[client] = running.choose(&mut self.rng).map(|(machine, process)| {
                let now = self.hardware.wall_clock(*machine)().duration_since(std::time::UNIX_EPOCH).unwrap();
                let rank = process.handles.owner_log.claim(key.into(), true, now.as_micros() as u64).unwrap();
                Connection { key, machine: *machine, process: process.started_at, rank, since: self.now() }
            });
        }
    }

    /// Sends a packet from every node to every client.
    pub(crate) fn send_packets(&mut self) -> Checked {
        for to in self.clients.connections.into_iter().flatten() {
            let is_settled = self.stable_for() >= BOUND && to.since + LOGIN_BOUND <= self.now();
            for (from, _) in self.running() {
                let outcome = self.walk(from, &to)?;
                self.clients.delivered += u64::from(outcome.is_ok());
                if let Err(why) = outcome {
                    let must_arrive = is_settled && self.has_path(from, to.machine);
                    invariant!(!must_arrive, "reachability: a packet from n{from} to a client of n{} {why}", to.machine);
                }
            }
        }
        Ok(())
    }

    fn has_path(&self, from: usize, to: usize) -> bool {
        let is_link = |from, to| self.are_peers(from, to) && self.hardware.lock().carries_packets(from, to);
        let is_known = |machine: &usize| self.is_member_for(from, *machine) && self.is_member_for(*machine, to);
        let mut reached = vec![from];
        for _ in 1..PATH_LEN_MAX {
            reached =
                (0..self.size()).filter(is_known).filter(|next| reached.iter().any(|known| is_link(*known, *next))).collect();
        }
        reached.contains(&to)
    }

    fn walk(&self, mut machine: usize, to: &Connection) -> Checked<Result<(), String>> {
        let src = NodePublic::from_bytes([machine as u8 + 100; 32]);
        let (mut arrival, mut path) = (Arrival::Client, Path::default());
        let mut process = self.process(machine).unwrap();
        let origin = process.id();
        loop {
            let link_is_up = |node| self.has_packet_link(machine, node) || self.has_reverse_link(machine, node);
            let tables =
                NodeTables { view: &process.handles.view, link_is_up: &link_is_up, holds_destination: machine == to.machine };
            let decision =
                decide(process.id(), &tables, &RouteQuery { src: &src, dst: &to.key, arrival: &arrival, ignore_local: false });
            let Action::Forward { next_hop, rank_used, redirects } = decision.action else {
                let delivered = decision.action == Action::Deliver;
                invariant!(!delivered || machine == to.machine, "reachability: n{machine} misdelivers a packet");
                return Ok(if delivered { Ok(()) } else { Err(format!("is dropped at n{machine}: {}", decision.why)) });
            };
            invariant!(path.push(process.id()).is_ok(), "reachability: n{machine} forwards a packet beyond the hop limit");
            invariant!(!path.contains(next_hop), "reachability: n{machine} sends a packet into a loop");
            let is_reversed = self.has_reverse_link(machine, next_hop);
            let next =
                self.machine_of(next_hop.0).filter(|next| is_reversed || self.hardware.lock().carries_packets(machine, *next));
            let Some((next, receiver)) = next.and_then(|next| Some((next, self.process(next)?))) else {
                return Ok(Err(format!("is sent from n{machine} into a dead link")));
            };
            arrival = Arrival::Link(Route {
                origin,
                target: rank_used.node,
                rank_used,
                redirects,
                path,
                from_derper: false,
                trace: None,
            });
            (machine, process) = (next, receiver);
        }
    }
}
