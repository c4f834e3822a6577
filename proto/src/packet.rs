//! The types that the router handles: a packet, its class, and the route header it carries between nodes.
//!
//! A payload is classified once, on ingress. A packet is queued for a client as a [`ClientPacket`], which has no route, and for a
//! link as a [`RoutedPacket`]. [`Packet`] represents either.

use std::num::NonZeroU16;
use std::ops::Deref;

use bytes::Bytes;

use crate::id::NodeId;
use crate::key::NodePublic;
use crate::network::NetworkId;
use crate::presence::Rank;

/// First bytes of a disco packet (Tailscale's path discovery): `TS` and the UTF-8 speech balloon.
pub const DISCO_MAGIC: [u8; 6] = [0x54, 0x53, 0xf0, 0x9f, 0x92, 0xac];

/// Shortest disco packet: magic 6, sender 32, nonce 24.
pub const DISCO_LEN_MIN: usize = 62;

/// A packet's priority, which selects its queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Class {
    /// Keeps paths alive: disco packets and WireGuard handshakes.
    Liveness = 0,
    /// Everything else.
    Data = 1,
}

impl Class {
    /// Classifies a payload by its first bytes.
    #[must_use]
    pub fn of(payload: &[u8]) -> Self {
        Self::given(is_disco(payload), payload)
    }

    fn given(is_disco: bool, payload: &[u8]) -> Self {
        if is_disco || is_wireguard_handshake(payload) { Self::Liveness } else { Self::Data }
    }
}

/// Returns whether a payload looks like disco, by the rule that upstream servers use (`derp.md` section 5.5).
#[must_use]
pub fn is_disco(payload: &[u8]) -> bool {
    payload.len() >= DISCO_LEN_MIN && payload.starts_with(&DISCO_MAGIC)
}

/// WireGuard handshake initiation (148 bytes, post-quantum 1,348), response (92 or 1,196) or cookie reply (64). The type byte
/// is followed by three zero bytes, of which the last is 0x80 in a retry.
fn is_wireguard_handshake(payload: &[u8]) -> bool {
    let Some([kind, 0, 0, 0 | 0x80]) = payload.first_chunk() else { return false };
    matches!((kind, payload.len()), (1, 148 | 1_348) | (2, 92 | 1_196) | (3, 64))
}

/// Maximum number of nodes a packet may visit, including its origin.
pub const PATH_LEN_MAX: usize = 5;

/// Maximum number of times a packet may be redirected to a better claim.
pub const REDIRECTS_MAX: u8 = 2;

/// The nodes a packet has visited, in order; at most [`PATH_LEN_MAX`].
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct Path {
    nodes: [NodeId; PATH_LEN_MAX],
    len: u8,
}

/// The path holds [`PATH_LEN_MAX`] nodes already.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the path has reached its limit of {PATH_LEN_MAX} nodes")]
pub struct PathFull;

impl Path {
    /// Appends the current node.
    ///
    /// # Errors
    /// [`PathFull`] if there is no room.
    pub fn push(&mut self, node: NodeId) -> Result<(), PathFull> {
        let slot = self.nodes.get_mut(usize::from(self.len)).ok_or(PathFull)?;
        *slot = node;
        self.len += 1;
        Ok(())
    }

    /// Whether the packet has visited `node`.
    #[must_use]
    pub fn contains(&self, node: NodeId) -> bool {
        self.as_slice().contains(&node)
    }

    /// The nodes visited, origin first.
    #[must_use]
    pub fn as_slice(&self) -> &[NodeId] {
        &self.nodes[..usize::from(self.len)]
    }
}

impl std::fmt::Debug for Path {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.as_slice()).finish()
    }
}

/// W3C trace context of a sampled packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceContext {
    /// Trace id, not all zero.
    pub trace_id: [u8; 16],
    /// Span ID of the hop that forwarded the packet.
    pub span_id: [u8; 8],
}

/// The route header that a packet carries between nodes, in addition to its source and destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Route {
    /// The node whose client (or upstream mesh peer) sent the packet. It chose `target` and `rank_used`.
    pub origin: NodeId,
    /// The node to which the destination is believed to be connected.
    pub target: NodeId,
    /// Rank of the claim that selected `target`.
    pub rank_used: Rank,
    /// Number of times a target has redirected the packet to a better claim.
    pub redirects: u8,
    /// Nodes visited.
    pub path: Path,
    /// An upstream derper forwarded the packet to `origin`, so no node may forward it to another derper (`derp.md` section 5.9).
    pub from_derper: bool,
    /// Present if this packet is sampled for tracing.
    pub trace: Option<TraceContext>,
}

/// A packet's payload and its classification, which is computed once at construction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Payload {
    bytes: Bytes,
    class: Class,
    is_disco: bool,
    network: NetworkId,
    /// Fits in the padding of the other fields.
    span_slot: Option<NonZeroU16>,
}

impl Payload {
    /// Classifies a payload received from a client.
    #[must_use]
    pub fn new(bytes: Bytes) -> Self {
        let is_disco = is_disco(&bytes);
        Self { class: Class::given(is_disco, &bytes), bytes, is_disco, network: NetworkId::DEFAULT, span_slot: None }
    }

    /// Creates a payload with the class assigned by the node that forwarded it.
    #[must_use]
    pub fn of_class(bytes: Bytes, class: Class) -> Self {
        Self { is_disco: is_disco(&bytes), bytes, class, network: NetworkId::DEFAULT, span_slot: None }
    }

    /// The same payload, from a client of `network`.
    #[doc(hidden)]
    #[must_use]
    pub const fn in_network(mut self, network: NetworkId) -> Self {
        self.network = network;
        self
    }

    /// The network of its sender.
    #[doc(hidden)]
    #[must_use]
    pub const fn network(&self) -> NetworkId {
        self.network
    }

    /// Where this node keeps the packet's open span, if it is sampled for tracing. It is never sent.
    #[doc(hidden)]
    #[must_use]
    pub const fn span_slot(&self) -> Option<NonZeroU16> {
        self.span_slot
    }

    /// Sets [`Self::span_slot`].
    #[doc(hidden)]
    pub const fn set_span_slot(&mut self, slot: Option<NonZeroU16>) {
        self.span_slot = slot;
    }

    /// Returns the priority class.
    #[must_use]
    pub const fn class(&self) -> Class {
        self.class
    }

    /// Returns whether the payload looks like disco, according to [`is_disco`].
    #[must_use]
    pub const fn is_disco(&self) -> bool {
        self.is_disco
    }

    /// Copies the bytes into their own allocation, so that they no longer keep a larger buffer alive.
    pub fn detach(&mut self) {
        self.bytes = Bytes::copy_from_slice(&self.bytes);
    }

    /// Returns the payload's bytes.
    #[must_use]
    pub fn into_bytes(self) -> Bytes {
        self.bytes
    }
}

impl Deref for Payload {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

/// A packet from one client key to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientPacket {
    /// Key of the sender, proven by its connection (or stated by a node of the fleet).
    pub src: NodePublic,
    /// Key of the receiver.
    pub dst: NodePublic,
    /// At most 65,536 bytes.
    pub payload: Payload,
}

/// A packet in transit between nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoutedPacket {
    /// The packet.
    pub packet: ClientPacket,
    /// The packet's target and the path it has taken.
    pub route: Route,
}

/// A packet with an optional route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Packet {
    /// Key of the sender, proven by its connection (or stated by a node of the fleet).
    pub src: NodePublic,
    /// Key of the receiver.
    pub dst: NodePublic,
    /// The priority class.
    pub class: Class,
    /// At most 65,536 bytes. Only [`Class::of`] inspects it.
    pub payload: Bytes,
    /// `None` at its origin until a claim on another node is chosen.
    pub route: Option<Route>,
}

impl From<RoutedPacket> for Packet {
    fn from(RoutedPacket { packet, route }: RoutedPacket) -> Self {
        let ClientPacket { src, dst, payload } = packet;
        Self { src, dst, class: payload.class(), payload: payload.into_bytes(), route: Some(route) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn class_of_a_payload_follows_its_first_bytes_and_length() {
        let mut disco = vec![0; DISCO_LEN_MIN];
        disco[..6].copy_from_slice(&DISCO_MAGIC);
        let mut initiation = [0; 148];
        initiation[0] = 1;
        let message = |header: [u8; 4], len: usize| [&header[..], &vec![7; len - 4]].concat();
        let cases: [(&[u8], Class); 10] = [
            (&message([1, 0, 0, 0], 1_348), Class::Liveness),
            (&message([1, 0, 0, 0x80], 1_348), Class::Liveness),
            (&message([2, 0, 0, 0x80], 1_196), Class::Liveness),
            (&message([2, 0, 0, 0], 1_348), Class::Data),
            (&message([4, 0, 0, 0], 1_348), Class::Data),
            (&disco, Class::Liveness),
            (&disco[..DISCO_LEN_MIN - 1], Class::Data),
            (&initiation, Class::Liveness),
            (&initiation[..147], Class::Data),
            (&[], Class::Data),
        ];
        for (payload, class) in cases {
            assert_eq!(Class::of(payload), class, "{} bytes", payload.len());
            let kept = Payload::new(Bytes::copy_from_slice(payload));
            assert_eq!((kept.class(), kept.is_disco()), (class, is_disco(payload)));
            let told = Payload::of_class(Bytes::copy_from_slice(payload), Class::Data);
            assert_eq!((told.class(), told.is_disco()), (Class::Data, is_disco(payload)));
        }
    }

    #[test]
    fn a_payload_is_one_word_larger_than_its_bytes() {
        assert_eq!(size_of::<Payload>(), size_of::<Bytes>() + size_of::<u64>());
    }

    #[test]
    fn a_path_takes_five_nodes_and_refuses_the_sixth() {
        let mut path = Path::default();
        for n in 0..5 {
            path.push(NodeId(n)).expect("room for five");
        }
        assert_eq!(path.push(NodeId(5)), Err(PathFull));
        assert!(path.contains(NodeId(4)) && !path.contains(NodeId(5)));
    }
}
