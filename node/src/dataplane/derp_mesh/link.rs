//! The queue of a link to an upstream derper, as a [`PacketForwarder`].

use std::sync::atomic::{AtomicBool, Ordering};

use causeway_proto::derp::frame::Frame;
use causeway_proto::packet::ClientPacket;

use crate::dataplane::forward::{Neighbour, PacketForwarder, Verdict};
use crate::dataplane::pump::queues::{Outbox, PumpShared, QueueLimits};

/// One logged-in link.
#[derive(Debug)]
pub struct DerperLink {
    outbox: Outbox<Frame, ClientPacket>,
    over: AtomicBool,
}

impl DerperLink {
    /// A link with empty queues.
    #[must_use]
    pub fn new(pump: PumpShared) -> Self {
        Self { outbox: Outbox::new(QueueLimits::DERPER, Neighbour::Derper, pump), over: AtomicBool::new(false) }
    }

    /// The outgoing queues.
    #[must_use]
    pub const fn outbox(&self) -> &Outbox<Frame, ClientPacket> {
        &self.outbox
    }

    /// Whether the link accepts packets.
    #[must_use]
    pub fn is_up(&self) -> bool {
        !self.over.load(Ordering::Relaxed)
    }

    /// Closes the link permanently. Queued packets are dropped and counted.
    pub fn end(&self) {
        self.over.store(true, Ordering::Relaxed);
        self.outbox.close();
    }
}

impl PacketForwarder<ClientPacket> for DerperLink {
    fn forward(&self, packet: ClientPacket) -> Verdict<ClientPacket> {
        match self.outbox.forward(packet) {
            // The link closed after it was selected.
            Verdict::NotHere(packet) => Verdict::LinkDown(packet),
            verdict => verdict,
        }
    }
}
