//! Routes packets to a local client, or towards the node that has the destination (`architecture.md` section 2).
//!
//! [`mod@decide`] makes the decision, and this module executes it. Nothing here blocks, and local delivery takes only the
//! destination's lock.

pub(crate) mod decide;
pub(crate) mod explain;
pub(crate) mod metrics;
pub(crate) mod probes;
mod trace;

use std::sync::{Arc, Weak};

use causeway_control::presence::PresenceView;
use causeway_proto::id::NodeId;
use causeway_proto::key::NodePublic;
use causeway_proto::link::frame::Stale;
use causeway_proto::network::NetworkId;
use causeway_proto::packet::{ClientPacket, Path, Route, RoutedPacket, TraceContext};
use causeway_proto::presence::{PresenceKey, Rank};
use parking_lot::Mutex;

use crate::base::lifecycle::clock::now;
use crate::dataplane::clients::{ClientConnection, Delivery, NotKept, Registry};
use crate::dataplane::derp_mesh::Derpers;
use crate::dataplane::forward::links::NodeLinks;
use crate::dataplane::forward::spans::Step;
use crate::dataplane::forward::{Accounting, BurstTail, DropReason, PacketForwarder, PacketTaker, Verdict};
use crate::dataplane::limits::bucket::{Rate, TokenBucket};
use crate::dataplane::networks::Network;
use decide::{Action, Arrival, Claimed, Decision, Local, Role, RouteQuery, Tables, decide};
use metrics::RouterMetrics;
pub(crate) use trace::Sampler;

/// The dependencies of a [`Router`].
#[derive(Clone)]
pub struct RouterParts {
    /// This node.
    pub own: NodeId,
    /// The clients connected to this node.
    pub registry: Arc<Registry>,
    /// The fleet's presence table.
    pub view: Arc<PresenceView>,
    /// The links to other nodes.
    pub links: Arc<dyn NodeLinks>,
    /// The clients of linked derpers.
    pub derpers: Arc<Derpers>,
    /// The node's packet accounting.
    pub accounting: Arc<Accounting>,
    /// Which packets start a trace.
    pub sampler: Sampler,
}

impl std::fmt::Debug for RouterParts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RouterParts").field("own", &self.own).finish_non_exhaustive()
    }
}

/// The router of one node.
#[derive(Debug)]
pub struct Router {
    parts: RouterParts,
    metrics: RouterMetrics,
    not_here: Mutex<TokenBucket>,
    mailboxes: probes::Mailboxes,
}

/// The most decisions for one packet, if the chosen connection or link closes each time.
const ATTEMPTS_MAX: usize = 4;

/// The rate limit on NotHere frames, for all other nodes together. A flood of packets between isolated networks must not fill the
/// control queue of a mesh link.
const NOT_HERE_FRAMES: Rate = Rate { per_second: 100, burst: 20 };

impl Router {
    /// Creates a router, and registers it with the registry for rerouting.
    #[must_use]
    pub fn new(parts: RouterParts) -> Arc<Self> {
        let router = Arc::new(Self {
            parts,
            metrics: RouterMetrics::default(),
            not_here: Mutex::new(TokenBucket::new(NOT_HERE_FRAMES, now())),
            mailboxes: probes::Mailboxes::default(),
        });
        let weak: Weak<Self> = Arc::downgrade(&router);
        router.parts.registry.send_on(weak);
        router
    }

    /// This node.
    #[must_use]
    pub fn own(&self) -> NodeId {
        self.parts.own
    }

    /// Returns the metrics.
    #[must_use]
    pub const fn metrics(&self) -> &RouterMetrics {
        &self.metrics
    }

    /// Delivers, forwards or drops the packet. The caller has counted it as accepted.
    ///
    /// # Errors
    /// The reason under which it was dropped and counted.
    pub fn route(&self, arrival: &Arrival, packet: ClientPacket) -> Result<(), DropReason> {
        self.route_burst(arrival, packet, &mut BurstTail::default())
    }

    /// As [`Self::route`]. The queue that accepts the packet may also take the rest of its burst from `tail`. The result is that
    /// of the last packet taken.
    pub(crate) fn route_burst(
        &self,
        arrival: &Arrival,
        mut packet: ClientPacket,
        tail: &mut BurstTail<'_>,
    ) -> Result<(), DropReason> {
        let egress = self.parts.registry.networks().egress();
        let is_throttled = egress.is_throttled();
        if is_throttled {
            tail.truncate(0);
        }
        let (src, dst, network) = (packet.src, packet.dst, packet.payload.network());
        let mut query = RouteQuery { src: &src, dst: &dst, arrival, ignore_local: false };
        for _ in 0..ATTEMPTS_MAX {
            let verdict = self.parts.registry.look_up(&dst, |connection| {
                let reachable = connection.filter(|to| to.network == network || to.meter.network.accepts(network));
                let decision = self.decide(&query, network, reachable);
                let trace = self.trace(&decision, arrival, &mut packet, tail);
                // Do not charge the throttle for a packet that is dropped anyway.
                if is_throttled && !matches!(decision.action, Action::Drop { .. }) && !egress.admits_packet(&packet, now) {
                    reachable.inspect(|to| to.outbox().drops().add(DropReason::QueueTail, 1));
                    self.parts.accounting.spans().update(&packet.payload, Step::because("the egress budget is spent"));
                    return Verdict::Dropped(self.drop_packet(DropReason::QueueTail, &packet));
                }
                match self.isolating(&decision, &packet, connection) {
                    Some(isolating) => Verdict::Dropped(self.drop_isolated(isolating, arrival, &packet)),
                    None => self.execute(decision, arrival, packet, tail, reachable, trace),
                }
            });
            packet = match verdict {
                Verdict::Queued => return Ok(()),
                Verdict::Dropped(reason) => return Err(reason),
                Verdict::LinkDown(packet) => packet,
                Verdict::NotHere(packet) => {
                    query.ignore_local = true;
                    packet
                }
            };
        }
        Err(self.drop_packet(DropReason::LinkDown, &packet))
    }

    /// What [`Self::route`] would do if the sender were in the destination's network.
    #[must_use]
    pub(crate) fn explain(&self, query: &RouteQuery<'_>) -> Decision {
        self.parts.registry.look_up(query.dst, |connection| self.decide(query, NetworkId::DEFAULT, connection))
    }

    fn decide(&self, query: &RouteQuery<'_>, network: NetworkId, connection: Option<&Arc<ClientConnection>>) -> Decision {
        decide(self.parts.own, &LiveTables { parts: &self.parts, network, connection }, query)
    }

    /// The destination's network, if the packet is dropped because that network does not accept the sender's. Derpers are in the
    /// default network.
    fn isolating<'a>(
        &'a self,
        decision: &Decision,
        packet: &ClientPacket,
        connection: Option<&'a Arc<ClientConnection>>,
    ) -> Option<&'a Network> {
        if !matches!(decision.action, Action::Drop { .. }) || decision.role == Role::Transit {
            return None;
        }
        let behind_derper =
            || self.parts.derpers.can_reach(&packet.dst).then(|| self.parts.registry.networks().default_network());
        let network = connection.map(|to| &to.meter.network).or_else(behind_derper)?;
        (!network.accepts(packet.payload.network())).then_some(&**network)
    }

    /// Drops a packet between isolated networks. To the sender, the destination appears not to be connected. The claim is valid
    /// for others, so it is not reported as stale.
    fn drop_isolated(&self, isolating: &Network, arrival: &Arrival, packet: &ClientPacket) -> DropReason {
        isolating.counters.isolated.inc();
        let step = Step::because("the destination's network is isolated from the sender's");
        self.parts.accounting.spans().update(&packet.payload, step);
        if let Arrival::Link(route) = arrival
            && packet.payload.is_disco()
            && self.not_here.lock().take(1, now())
        {
            self.parts.links.send_not_here(route.origin, packet.src, packet.dst);
        }
        self.drop_packet(DropReason::UnknownDest, packet)
    }

    fn execute(
        &self,
        decision: Decision,
        arrival: &Arrival,
        packet: ClientPacket,
        tail: &mut BurstTail<'_>,
        connection: Option<&Arc<ClientConnection>>,
        trace: Option<TraceContext>,
    ) -> Verdict<ClientPacket> {
        match decision.action {
            Action::Deliver => match connection {
                Some(connection) => {
                    if let Arrival::Link(route) = arrival {
                        // Remember the sender's node, because the recipient may reply before the sender's claim reaches this
                        // node.
                        self.parts.view.saw(&packet.src, route.origin, now);
                    }
                    self.parts.registry.note_delivery(connection);
                    let (src, dst, from_derper) = (packet.src, packet.dst, arrival.is_from_derper());
                    let tail = tail.map(|payload| Delivery { packet: ClientPacket { src, dst, payload }, from_derper });
                    connection.outbox().forward_burst(Delivery { packet, from_derper }, tail).map(|delivery| delivery.packet)
                }
                None => Verdict::NotHere(packet),
            },
            Action::Forward { next_hop, rank_used, redirects } => {
                let Some(route) = self.route_onward(arrival, rank_used, redirects, trace) else {
                    return Verdict::Dropped(self.drop_packet(DropReason::PathFull, &packet));
                };
                let verdict = self.parts.links.forward_burst_to(next_hop, RoutedPacket { packet, route }, tail);
                let queued = tail.taken() as u64 + u64::from(verdict == Verdict::Queued);
                self.metrics.forwarded(queued, decision.role, next_hop != route.target, redirects > 0);
                verdict.map(|routed| routed.packet)
            }
            Action::ToDerper => self.parts.derpers.forward(packet),
            Action::Drop { reason, tell_origin } => {
                let Some(packet) = self.deliver_probe(arrival, packet) else { return Verdict::Queued };
                let packet = match self.keep(reason, arrival, packet) {
                    Ok(()) => return Verdict::Queued,
                    Err(NotKept { packet, has_arrived: false }) => packet.packet,
                    Err(NotKept { packet, has_arrived: true }) => match arrival {
                        // Restart the path here, because the client may have reconnected to a node that the packet has visited.
                        Arrival::Link(route) if !route.path.as_slice().is_empty() => {
                            let back = Arrival::Link(Route { origin: self.parts.own, path: Path::default(), ..*route });
                            return self.route(&back, packet.packet).map_or_else(Verdict::Dropped, |()| Verdict::Queued);
                        }
                        Arrival::Link(_) => packet.packet,
                        Arrival::Client | Arrival::Derper => return Verdict::NotHere(packet.packet),
                    },
                };
                if let (true, Arrival::Link(route)) = (tell_origin, arrival) {
                    self.tell_origin(&packet, route);
                }
                Verdict::Dropped(self.drop_packet(reason, &packet))
            }
        }
    }

    /// Holds an unroutable packet if this node has just drained its destination.
    fn keep(&self, reason: DropReason, arrival: &Arrival, packet: ClientPacket) -> Result<(), NotKept> {
        let packet = Delivery { packet, from_derper: arrival.is_from_derper() };
        match reason {
            DropReason::UnknownDest | DropReason::UnknownDestOnForward | DropReason::Stale => {
                self.parts.registry.keep_for_departed(packet)
            }
            _ => Err(NotKept { packet, has_arrived: false }),
        }
    }

    /// The header of a packet as it leaves this node; `None` if its path is full.
    fn route_onward(&self, arrival: &Arrival, rank_used: Rank, redirects: u8, trace: Option<TraceContext>) -> Option<Route> {
        let mut route = match arrival {
            Arrival::Link(route) => *route,
            Arrival::Client | Arrival::Derper => self.first_route(rank_used, arrival.is_from_derper()),
        };
        route.path.push(self.parts.own).ok()?;
        Some(Route { target: rank_used.node, rank_used, redirects, trace, ..route })
    }

    /// The header of a packet that originates here.
    fn first_route(&self, rank_used: Rank, from_derper: bool) -> Route {
        let (origin, target) = (self.parts.own, rank_used.node);
        Route { origin, target, rank_used, redirects: 0, path: Path::default(), from_derper, trace: None }
    }

    fn tell_origin(&self, packet: &ClientPacket, route: &Route) {
        let stale = Stale { key: PresenceKey(*packet.dst.as_bytes()), target: route.target, rank_used: route.rank_used };
        let told = self.parts.links.tell_stale(route.origin, stale);
        self.metrics.count_stale_notice(told);
    }

    fn drop_packet(&self, reason: DropReason, packet: &ClientPacket) -> DropReason {
        self.parts.accounting.dropped(reason, &packet.payload);
        reason
    }
}

/// Routes packets from other nodes.
impl PacketTaker<RoutedPacket> for Router {
    fn take(&self, packet: RoutedPacket) {
        self.take_burst(packet, &mut BurstTail::default());
    }

    fn take_burst(&self, RoutedPacket { packet, route }: RoutedPacket, tail: &mut BurstTail<'_>) {
        // A drop is already counted.
        let _dropped = self.route_burst(&Arrival::Link(route), packet, tail);
    }

    fn not_here(&self, src: NodePublic, dst: NodePublic) {
        // A connection that refuses the frame is closed.
        let _refused = self.parts.registry.with_active(&src, |sender| sender.notify_not_here(dst, now()));
    }
}

/// Reroutes a packet that was held for a suspect connection or a drained client, as if it had just arrived.
impl PacketTaker<Delivery> for Router {
    fn take(&self, Delivery { packet, from_derper }: Delivery) {
        let arrival = if from_derper { Arrival::Derper } else { Arrival::Client };
        // A drop is already counted.
        let _dropped = self.route(&arrival, packet);
    }
}

/// The node's current state, for a decision about one destination.
struct LiveTables<'a> {
    parts: &'a RouterParts,
    /// The sender's network.
    network: NetworkId,
    /// The destination's active connection here.
    connection: Option<&'a Arc<ClientConnection>>,
}

impl Tables for LiveTables<'_> {
    fn local(&self, _: &NodePublic) -> Option<Local> {
        let connection = self.connection?;
        Some(Local { proven: connection.proof().is_proven(), is_derper: connection.facts().is_derper })
    }

    fn prefer(&self, key: &NodePublic, excluded: &dyn Fn(NodeId) -> bool) -> Option<Claimed> {
        let best = self.parts.view.prefer(&(*key).into(), excluded)?;
        Some(Claimed { rank: best.rank, behind_derper: best.behind_derper })
    }

    fn seen_at(&self, key: &NodePublic) -> Option<NodeId> {
        // `seen_at` is only a heuristic, because a node also forwards packets that it held for another client. Ignore it for a
        // client that this node has drained: holding its packets until it claims its key is reliable.
        self.parts.view.seen_at(key, now()).filter(|_| !self.parts.registry.is_departing(key))
    }

    fn derper_holds(&self, key: &NodePublic) -> bool {
        self.parts.derpers.can_reach(key) && self.parts.registry.networks().default_network().accepts(self.network)
    }

    fn link_is_up(&self, node: NodeId) -> bool {
        self.parts.links.is_up(node)
    }

    fn transits(&self, target: NodeId) -> Vec<NodeId> {
        self.parts.view.transits(target)
    }
}
