//! Routes the prober's test packets. Clients' packets never take this path.
//!
//! No node claims a probe's key, so the sender names the target node. That node delivers the packet to a [`Mailbox`] at the point
//! where it would otherwise drop it for having an unknown key.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use causeway_proto::id::NodeId;
use causeway_proto::key::NodePublic;
use causeway_proto::network::NetworkId;
use causeway_proto::packet::{Class, ClientPacket, Payload};
use causeway_proto::presence::Rank;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::Router;
use super::decide::{Action, Arrival, Decision, Role, RouteQuery};
use crate::dataplane::forward::spans::Step;
use crate::dataplane::forward::{BurstTail, DropReason, Neighbour, Verdict};

/// The network of probe packets. No other network accepts them, so a probe cannot reach a client.
const NETWORK: NetworkId = NetworkId(u32::MAX);

pub(super) fn is_probe(packet: &ClientPacket) -> bool {
    packet.payload.network() == NETWORK
}

/// The capacity of a mailbox. Further packets are discarded; a probe repeats its packet until one comes back.
const MAILBOX_PACKETS: usize = 4;

#[derive(Debug, Default)]
pub(super) struct Mailboxes {
    open: Mutex<HashMap<NodePublic, mpsc::Sender<ProbePacket>>>,
    received: AtomicU64,
}

#[derive(Debug)]
pub(crate) struct ProbePacket {
    /// The node of the sender.
    pub(crate) origin: NodeId,
    pub(crate) src: NodePublic,
    pub(crate) payload: Bytes,
}

/// One end of a probe. It receives the packets for its key until it is dropped.
#[derive(Debug)]
pub(crate) struct Mailbox {
    router: Arc<Router>,
    key: NodePublic,
    packets: mpsc::Receiver<ProbePacket>,
}

impl Mailbox {
    pub(crate) fn open(router: Arc<Router>, key: NodePublic) -> Self {
        let (sender, packets) = mpsc::channel(MAILBOX_PACKETS);
        router.mailboxes.open.lock().insert(key, sender);
        Self { router, key, packets }
    }

    /// Receives the next packet. Cancel safe.
    pub(crate) async fn recv(&mut self) -> Option<ProbePacket> {
        self.packets.recv().await
    }

    /// Sends a packet to the mailbox `dst` at `node`, over the links that a client's packet would take. Without a route, it is
    /// lost.
    pub(crate) fn send(&self, node: NodeId, dst: NodePublic, payload: Bytes) {
        let router = &self.router;
        // `Class::Liveness` bypasses the egress throttle.
        let mut packet =
            ClientPacket { src: self.key, dst, payload: Payload::of_class(payload, Class::Liveness).in_network(NETWORK) };
        if node == router.own() {
            return router.mailboxes.put(node, packet);
        }
        // A packet that already has a target needs no claim.
        let arrival = Arrival::Link(router.first_route(Rank { clock_us: 0, node }, false));
        let decision =
            router.decide(&RouteQuery { src: &self.key, dst: &dst, arrival: &arrival, ignore_local: true }, NETWORK, None);
        if matches!(decision.action, Action::Forward { .. }) {
            router.parts.registry.networks().egress().count_probe(packet.payload.len() as u64);
            router.parts.accounting.accepted(Neighbour::Client, &packet.payload);
            let (decision, tail) = (Decision { role: Role::Origin, ..decision }, &mut BurstTail::default());
            let trace = router.trace(&decision, &arrival, &mut packet, tail);
            if let Verdict::LinkDown(packet) = router.execute(decision, &arrival, packet, tail, None, trace) {
                router.drop_packet(DropReason::LinkDown, &packet);
            }
        }
    }
}

impl Drop for Mailbox {
    fn drop(&mut self) {
        self.router.mailboxes.open.lock().remove(&self.key);
    }
}

impl Mailboxes {
    fn put(&self, origin: NodeId, ClientPacket { src, dst, mut payload }: ClientPacket) {
        payload.detach();
        if let Some(mailbox) = self.open.lock().get(&dst) {
            drop(mailbox.try_send(ProbePacket { origin, src, payload: payload.into_bytes() }));
        }
    }
}

impl Router {
    /// The packets of probes that the accounting counts as delivered to clients.
    pub(crate) fn probe_packets(&self) -> u64 {
        self.mailboxes.received.load(Ordering::Relaxed)
    }

    /// Delivers a probe's packet that has reached its target. Returns any other packet.
    pub(super) fn deliver_probe(&self, arrival: &Arrival, packet: ClientPacket) -> Option<ClientPacket> {
        match arrival {
            Arrival::Link(route) if is_probe(&packet) && route.target == self.own() => {
                let step = Step { is_probe: true, ..Step::because("the packet is a probe of this node") };
                self.parts.accounting.spans().update(&packet.payload, step);
                // A late retransmission is not a fault, so it counts as delivered too.
                self.parts.accounting.delivered_probe(&packet.payload);
                self.mailboxes.received.fetch_add(1, Ordering::Relaxed);
                self.mailboxes.put(route.origin, packet);
                None
            }
            _ => Some(packet),
        }
    }
}
