//! A queued packet and its memory cost.

use std::hash::BuildHasher;
use std::sync::LazyLock;
use std::time::Instant;

use causeway_proto::key_hash::KeyHash;
use causeway_proto::packet::{ClientPacket, Payload, RoutedPacket};

use crate::dataplane::pump::buffers;

/// The most memory that a flow needs beside its packets.
pub(super) const FLOW_OVERHEAD: usize = 128;

/// A packet that can be queued: a payload, and the header that its protocol or link needs.
pub trait Parcel: Send {
    /// The payload.
    fn payload(&self) -> &Payload;

    /// The payload, so that it can be detached from its read chunk.
    fn payload_mut(&mut self) -> &mut Payload;

    /// Identifies the packets from one sender to one receiver. Two flows collide with probability 2⁻⁶⁴, whatever their keys.
    fn flow(&self) -> u64;
}

impl Parcel for ClientPacket {
    fn payload(&self) -> &Payload {
        &self.payload
    }

    fn payload_mut(&mut self) -> &mut Payload {
        &mut self.payload
    }

    fn flow(&self) -> u64 {
        static HASHES: LazyLock<[KeyHash; 2]> = LazyLock::new(Default::default);
        let [of_src, of_dst] = &*HASHES;
        of_src.hash_one(self.src) ^ of_dst.hash_one(self.dst)
    }
}

impl Parcel for RoutedPacket {
    fn payload(&self) -> &Payload {
        &self.packet.payload
    }

    fn payload_mut(&mut self) -> &mut Payload {
        &mut self.packet.payload
    }

    fn flow(&self) -> u64 {
        self.packet.flow()
    }
}

/// A packet in a queue.
#[derive(Debug)]
pub(super) struct Waiting<P> {
    pub(super) packet: P,
    /// The payload is an allocation of its own, not a slice of a read chunk.
    pub(super) copied: bool,
    pub(super) since: Instant,
}

impl<P: Parcel> Waiting<P> {
    /// The cost of a queued packet in addition to its payload: the header and the queue entry.
    pub(super) const OVERHEAD: usize = size_of::<Self>();

    /// What it counts towards the connection's byte limit.
    pub(super) fn cost(&self) -> usize {
        Self::cost_of(&self.packet)
    }

    /// The most memory that it may pin.
    pub(super) fn held(&self) -> usize {
        if self.copied { Self::copied_cost(&self.packet) } else { Self::uncopied_cost(&self.packet) }
    }

    pub(super) fn cost_of(packet: &P) -> usize {
        packet.payload().len() + Self::OVERHEAD
    }

    /// Includes a flow, because each packet may be the only one of its sender.
    pub(super) fn copied_cost(packet: &P) -> usize {
        Self::cost_of(packet) + FLOW_OVERHEAD
    }

    pub(super) fn uncopied_cost(packet: &P) -> usize {
        packet.payload().len().max(buffers::CHUNK_MAX) + Self::OVERHEAD
    }
}
