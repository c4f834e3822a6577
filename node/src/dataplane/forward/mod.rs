//! The interface between the router and its destinations, and packet accounting.
//!
//! A local client's queue, a mesh link and [`chain::ForwarderChain`] implement [`PacketForwarder`]. A link takes packets with a
//! route header; a client's queue takes them without.

pub(crate) mod accounting;
pub(crate) mod burst_tail;
pub(crate) mod chain;
mod drop_counts;
pub(crate) mod drop_reason;
pub(crate) mod links;
pub(crate) mod spans;

use causeway_proto::key::NodePublic;
use causeway_proto::packet::Packet;

pub(crate) use accounting::Accounting;
pub use accounting::Neighbour;
pub(crate) use burst_tail::BurstTail;
pub(crate) use drop_counts::DropCounts;
pub use drop_reason::DropReason;

/// A destination for packets. It only enqueues, and must never block.
pub trait PacketForwarder<P = Packet>: Send + Sync {
    /// Enqueues the packet or refuses it immediately. A `Queued` packet is never offered to another forwarder.
    fn forward(&self, packet: P) -> Verdict<P>;
}

impl<P, F: PacketForwarder<P> + ?Sized> PacketForwarder<P> for &F {
    fn forward(&self, packet: P) -> Verdict<P> {
        (**self).forward(packet)
    }
}

/// A sink that never returns a packet: it forwards each one, or drops and counts it.
pub trait PacketTaker<P>: Send + Sync {
    /// Takes a packet that is already counted as accepted.
    fn take(&self, packet: P);

    /// As [`Self::take`], and may take the rest of the burst too.
    fn take_burst(&self, packet: P, _tail: &mut BurstTail<'_>) {
        self.take(packet);
    }

    /// Handles another node's report that it has no route for a packet from `src`, a client of this node, to `dst`.
    fn not_here(&self, _src: NodePublic, _dst: NodePublic) {}
}

/// The result of offering a packet to a [`PacketForwarder`].
#[derive(Debug, PartialEq, Eq)]
#[must_use]
pub enum Verdict<P = Packet> {
    /// The forwarder is now responsible for delivering the packet, or for counting its drop.
    Queued,
    /// The forwarder cannot reach the destination. The packet is returned for the next alternative.
    NotHere(P),
    /// The forwarder's link is down. The packet is returned for the next alternative.
    LinkDown(P),
    /// The packet was dropped and counted under this reason. For a forwarder of an embedding program, the node does the counting.
    Dropped(DropReason),
}

impl<P> Verdict<P> {
    /// Applies `refused` to the returned packet, if there is one.
    pub fn map<Q>(self, refused: impl FnOnce(P) -> Q) -> Verdict<Q> {
        match self {
            Self::Queued => Verdict::Queued,
            Self::NotHere(packet) => Verdict::NotHere(refused(packet)),
            Self::LinkDown(packet) => Verdict::LinkDown(refused(packet)),
            Self::Dropped(reason) => Verdict::Dropped(reason),
        }
    }
}
