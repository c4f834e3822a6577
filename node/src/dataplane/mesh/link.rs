//! The mesh link to one node, which presents its parallel connections (stripes) as one [`PacketForwarder`].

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

    fn is_up(&self) -> bool {
        !self.silent.load(Ordering::Relaxed) && !self.outbox.is_stalled() && !self.outbox.is_closed()
    }
}

/// The slot for one connection of a link, empty while it is down. Only that connection's task writes it.
#[derive(Debug, Default)]
pub(super) struct StripeSlot(pub(super) ArcSwapOption<Stripe>);

type Burst<'a, 'b> = (RoutedPacket, &'a mut BurstTail<'b>);

impl<'a, 'b> PacketForwarder<Burst<'a, 'b>> for StripeSlot {
    fn forward(&self, (packet, tail): Burst<'a, 'b>) -> Verdict<Burst<'a, 'b>> {
        let stripe = self.0.load();
        let Some(stripe) = stripe.as_ref().filter(|stripe| stripe.is_up()) else { return Verdict::LinkDown((packet, tail)) };
        let (src, dst, route) = (packet.packet.src, packet.packet.dst, Route { trace: None, ..packet.route });
        let routed = tail.map(|payload| RoutedPacket { packet: ClientPacket { src, dst, payload }, route });
        match stripe.outbox.forward_burst(packet, routed) {
            // The connection closed after it was selected.
            Verdict::NotHere(packet) => Verdict::LinkDown((packet, tail)),
            verdict => verdict.map(|packet| (packet, tail)),
        }
    }
}

/// The link from this node to another.
#[derive(Debug)]
pub(crate) struct MeshLink {
    node: NodeId,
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
    pub(crate) fn is_up(&self) -> bool {
        self.stripes.iter().any(|slot| slot.0.load().as_ref().is_some_and(|stripe| stripe.is_up()))
    }

    /// Queues the packets on the connection of their flow, or the next one that is up.
    pub(super) fn forward_burst(&self, packet: RoutedPacket, tail: &mut BurstTail<'_>) -> Verdict<RoutedPacket> {
        let count = self.stripes.len();
        let first = flow_hash(&packet.packet.src, &packet.packet.dst) as usize % count;
        let stripes = ForwarderChain::new((first..first + count).map(|place| &self.stripes[place % count]));
        stripes.forward((packet, tail)).map(|(packet, _)| packet)
    }

    /// Queues a control frame on any connection that is up. Returns false if that fails.
    pub(super) fn send(&self, frame: ControlFrame) -> bool {
        self.stripes
            .iter()
            .filter_map(|slot| slot.0.load_full())
            .find(|stripe| stripe.is_up())
            .is_some_and(|stripe| stripe.outbox.push_control(frame).is_ok())
    }

    pub(super) fn status(&self) -> LinkStatus {
        let stripes: Vec<Arc<Stripe>> = self.stripes.iter().filter_map(|slot| slot.0.load_full()).collect();
        let round_trip_us = stripes.iter().map(|stripe| stripe.round_trip_us.load(Ordering::Relaxed)).find(|us| *us > 0);
        LinkStatus {
            node: self.node,
            up: self.is_up(),
            stripes_up: stripes.iter().filter(|stripe| stripe.is_up()).count(),
            stripes: self.stripes.len(),
            round_trip: round_trip_us.map(Duration::from_micros),
            last_error: self.last_error.lock().clone(),
        }
    }
}

impl PacketForwarder<RoutedPacket> for MeshLink {
    fn forward(&self, packet: RoutedPacket) -> Verdict<RoutedPacket> {
        self.forward_burst(packet, &mut BurstTail::default())
    }
}
