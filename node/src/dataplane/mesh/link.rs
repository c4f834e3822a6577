//! The mesh link to one node: its parallel connections (stripes), and how packets are spread over them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use causeway_proto::id::NodeId;
use causeway_proto::link::frame::ControlFrame;
use causeway_proto::packet::{ClientPacket, Route, RoutedPacket};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::LinkStatus;
use super::liveness::Liveness;
use crate::dataplane::forward::chain::ForwarderChain;
use crate::dataplane::forward::links::flow_hash;
use crate::dataplane::forward::{BurstTail, PacketForwarder, Verdict};
use crate::dataplane::pump::queues::Outbox;

/// One connection of a link, after the peer's hello.
#[derive(Debug)]
pub(super) struct Stripe {
    pub(super) outbox: Outbox<ControlFrame, RoutedPacket>,
    /// Nothing has been received for too long.
    pub(super) silent: AtomicBool,
    /// A packet has passed since the last liveness check.
    pub(super) is_used: AtomicBool,
    pub(super) liveness: Mutex<Liveness>,
    /// Notified when the connection must close because of its silence.
    pub(super) dead: Notify,
    /// The last RTT in microseconds, or 0 before the first pong.
    pub(super) round_trip_us: AtomicU64,
}

impl Stripe {
    pub(super) fn note_packet(&self) {
        // Load before storing, so that the cache line stays shared while the flag is already set.
        if !self.is_used.load(Ordering::Relaxed) {
            self.is_used.store(true, Ordering::Relaxed);
        }
    }

    pub(super) fn is_up(&self) -> bool {
        !self.silent.load(Ordering::Relaxed) && !self.outbox.is_stalled() && !self.outbox.is_closed()
    }
}

/// The slot for one connection of a link, empty while it is down. Only that connection's task writes it.
#[derive(Debug, Default)]
pub(super) struct StripeSlot(pub(super) ArcSwapOption<Stripe>);

type Burst<'a, 'b> = (RoutedPacket, &'a mut BurstTail<'b>);

impl<'a, 'b> PacketForwarder<Burst<'a, 'b>> for StripeSlot {
    fn forward(&self, burst: Burst<'a, 'b>) -> Verdict<Burst<'a, 'b>> {
        match &*self.0.load() {
            Some(stripe) => stripe.forward(burst),
            None => Verdict::LinkDown(burst),
        }
    }
}

impl<'a, 'b> PacketForwarder<Burst<'a, 'b>> for Arc<Stripe> {
    fn forward(&self, (packet, tail): Burst<'a, 'b>) -> Verdict<Burst<'a, 'b>> {
        if !self.is_up() {
            return Verdict::LinkDown((packet, tail));
        }
        let (src, dst, route) = (packet.packet.src, packet.packet.dst, Route { trace: None, ..packet.route });
        let routed = tail.map(|payload| RoutedPacket { packet: ClientPacket { src, dst, payload }, route });
        match self.outbox.forward_burst(packet, routed) {
            // The connection closed after it was selected.
            Verdict::NotHere(packet) => Verdict::LinkDown((packet, tail)),
            verdict => verdict.map(|packet| (packet, tail)),
        }
    }
}

/// Queues the packets on the connection of their flow, or the next one that is up.
pub(super) fn forward_burst<'a, 'b>(
    stripes: &[impl PacketForwarder<Burst<'a, 'b>>],
    packet: RoutedPacket,
    tail: &'a mut BurstTail<'b>,
) -> Verdict<RoutedPacket> {
    let Some(first) = (flow_hash(&packet.packet.src, &packet.packet.dst) as usize).checked_rem(stripes.len()) else {
        return Verdict::LinkDown(packet);
    };
    let (before, from) = stripes.split_at(first);
    ForwarderChain::new(from.iter().chain(before)).forward((packet, tail)).map(|(packet, _)| packet)
}

/// The connections that this node dials to another.
#[derive(Debug)]
pub(super) struct MeshLink {
    pub(super) node: NodeId,
    pub(super) stripes: Vec<StripeSlot>,
    /// Notified when the node may be back, to redial immediately.
    pub(super) retry: Notify,
    pub(super) last_error: Mutex<String>,
}

impl MeshLink {
    pub(super) fn new(node: NodeId, stripes: u8) -> Self {
        Self {
            node,
            stripes: (0..stripes).map(|_| StripeSlot::default()).collect(),
            retry: Notify::new(),
            last_error: Mutex::default(),
        }
    }

    /// Whether any connection accepts packets now.
    #[must_use]
    pub(super) fn is_up(&self) -> bool {
        self.stripes.iter().any(|slot| slot.0.load().as_ref().is_some_and(|stripe| stripe.is_up()))
    }

    pub(super) fn dialled(&self) -> impl Iterator<Item = Arc<Stripe>> {
        self.stripes.iter().filter_map(|slot| slot.0.load_full())
    }

    pub(super) fn status(&self, is_reverse_up: bool) -> LinkStatus {
        let round_trip_us = self.dialled().map(|stripe| stripe.round_trip_us.load(Ordering::Relaxed)).find(|us| *us > 0);
        LinkStatus {
            node: self.node,
            up: is_reverse_up || self.is_up(),
            is_reverse_up,
            stripes_up: self.dialled().filter(|stripe| stripe.is_up()).count(),
            stripes: self.stripes.len(),
            round_trip: round_trip_us.map(Duration::from_micros),
            last_error: self.last_error.lock().clone(),
        }
    }
}
