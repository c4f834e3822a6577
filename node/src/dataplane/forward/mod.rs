//! The contract that everything below and above the router shares: somebody who takes a packet, or says why not.
//!
//! Implementors: a local client's queue, a mesh link, and [`chain::ForwarderChain`]. A link takes
//! packets with a route, a client's queue takes them without.

#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
pub mod accounting;
pub mod chain;
mod drop_counts;
pub mod drop_reason;
mod followers;
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
pub mod links;

use causeway_proto::key::NodePublic;
use causeway_proto::packet::Packet;

pub use accounting::{Accounting, Books, Neighbour};
pub(crate) use drop_counts::DropCounts;
pub use drop_reason::DropReason;
pub(crate) use followers::Followers;

/// Takes packets towards somewhere. Only enqueues: never waits, never blocks.
pub trait PacketForwarder<P = Packet>: Send + Sync {
    /// Enqueues the packet or refuses it at once. A packet that was `Queued` is never offered to anybody else.
    fn forward(&self, packet: P) -> Verdict<P>;
}

impl<P, F: PacketForwarder<P> + ?Sized> PacketForwarder<P> for &F {
    fn forward(&self, packet: P) -> Verdict<P> {
        (**self).forward(packet)
    }
}

/// Takes packets and never gives one back: each is sent on, or dropped and counted.
pub trait PacketTaker<P>: Send + Sync {
    /// Takes a packet that the books have as accepted.
    fn take(&self, packet: P);

    /// As [`Self::take`], and may take followers too.
    #[doc(hidden)]
    fn take_burst(&self, packet: P, _followers: &mut Followers<'_>) {
        self.take(packet);
    }

    /// Another node found no route for a packet from `src`, a client of this node, to `dst`.
    fn not_here(&self, _src: NodePublic, _dst: NodePublic) {}
}

/// What became of an offered packet.
#[derive(Debug, PartialEq, Eq)]
#[must_use]
pub enum Verdict<P = Packet> {
    /// Enqueued: from here on it is delivered, or dropped and counted, by whoever took it.
    Queued,
    /// Not reachable this way; the packet comes back for the next alternative.
    NotHere(P),
    /// The way exists but is down; the packet comes back for the next alternative.
    LinkDown(P),
    /// Gone, already counted under this reason. For a forwarder of an embedding program, the node does the counting.
    Dropped(DropReason),
}

impl<P> Verdict<P> {
    /// The same about what `refused` makes of a packet that comes back.
    pub fn map<Q>(self, refused: impl FnOnce(P) -> Q) -> Verdict<Q> {
        match self {
            Self::Queued => Verdict::Queued,
            Self::NotHere(packet) => Verdict::NotHere(refused(packet)),
            Self::LinkDown(packet) => Verdict::LinkDown(refused(packet)),
            Self::Dropped(reason) => Verdict::Dropped(reason),
        }
    }
}
