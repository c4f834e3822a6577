//! The router's interface to the links to other nodes.

use causeway_proto::id::NodeId;
use causeway_proto::key::NodePublic;
use causeway_proto::link::frame::Stale;
use causeway_proto::packet::RoutedPacket;

use super::{BurstTail, Verdict};

/// The links from this node to the others.
pub trait NodeLinks: Send + Sync {
    /// Whether the link to `node` accepts packets now.
    fn is_up(&self, node: NodeId) -> bool;

    /// Queues a packet on the link to `node`. `LinkDown` returns the packet.
    fn forward_to(&self, node: NodeId, packet: RoutedPacket) -> Verdict<RoutedPacket>;

    /// As [`Self::forward_to`], and may take the rest of the burst too. The verdict is that of the last packet taken.
    fn forward_burst_to(&self, node: NodeId, packet: RoutedPacket, _tail: &mut BurstTail<'_>) -> Verdict<RoutedPacket> {
        self.forward_to(node, packet)
    }

    /// Notifies `node` that it routed a packet by an outdated claim. Returns false if the notice could not be queued.
    fn tell_stale(&self, node: NodeId, stale: Stale) -> bool;

    /// Asks `node` to notify its client `src` that there is no route to `dst`. The request may be lost.
    fn send_not_here(&self, _node: NodeId, _src: NodePublic, _dst: NodePublic) {}
}

/// A hash that is the same for all packets from `src` to `dst`.
pub(crate) fn flow_hash(src: &NodePublic, dst: &NodePublic) -> u64 {
    let first = |key: &NodePublic| key.as_bytes().first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
    mix(first(src).rotate_left(32) ^ first(dst))
}

/// Mixes the bits of `value` with the finaliser of SplitMix64.
pub(crate) const fn mix(value: u64) -> u64 {
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}
