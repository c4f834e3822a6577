//! Ordered alternatives for one packet.

use super::{PacketForwarder, Verdict};

/// Offers a packet to each forwarder in order, and tries the next only after `NotHere` or `LinkDown`.
///
/// A link to another node uses a chain to choose among its connections. Failover to another node is not a chain: the router
/// makes a new decision when a packet is returned to it.
///
/// The alternatives are a lazy iterator, best first, so nothing is looked up or allocated for one that is not tried.
#[derive(Debug, Clone)]
pub struct ForwarderChain<I> {
    alternatives: I,
}

impl<I> ForwarderChain<I> {
    /// A chain of the given alternatives.
    #[must_use]
    pub const fn new(alternatives: I) -> Self {
        Self { alternatives }
    }
}

impl<P, I> PacketForwarder<P> for ForwarderChain<I>
where
    I: IntoIterator<Item: PacketForwarder<P>> + Clone + Send + Sync,
{
    /// Returns the verdict of the first that queues or drops the packet, or else the last refusal. `NotHere` if the chain is
    /// empty.
    fn forward(&self, packet: P) -> Verdict<P> {
        let mut refused = Verdict::NotHere(packet);
        for alternative in self.alternatives.clone() {
            refused = match refused {
                Verdict::NotHere(packet) | Verdict::LinkDown(packet) => alternative.forward(packet),
                Verdict::Queued | Verdict::Dropped(_) => return refused,
            };
        }
        refused
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dataplane::forward::DropReason;

    struct Down;
    struct Queue;
    struct Full;

    impl PacketForwarder<u8> for Down {
        fn forward(&self, packet: u8) -> Verdict<u8> {
            Verdict::LinkDown(packet)
        }
    }

    impl PacketForwarder<u8> for Queue {
        fn forward(&self, _: u8) -> Verdict<u8> {
            Verdict::Queued
        }
    }

    impl PacketForwarder<u8> for Full {
        fn forward(&self, _: u8) -> Verdict<u8> {
            Verdict::Dropped(DropReason::QueueTail)
        }
    }

    #[test]
    fn the_next_alternative_is_tried_only_when_the_packet_comes_back() {
        let chain = |alternatives: &[&dyn PacketForwarder<u8>]| ForwarderChain::new(alternatives).forward(7);
        assert_eq!(chain(&[&Down, &Queue]), Verdict::Queued);
        assert_eq!(chain(&[&Full, &Queue]), Verdict::Dropped(DropReason::QueueTail));
        assert_eq!(chain(&[&Down]), Verdict::LinkDown(7));
        assert_eq!(chain(&[]), Verdict::NotHere(7));
    }
}
