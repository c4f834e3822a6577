//! A packet that waits, and what it costs.

use std::time::Instant;

use causeway_proto::packet::{ClientPacket, Payload, RoutedPacket};

use crate::dataplane::forward::links::flow_hash;
use crate::dataplane::pump::buffers;

/// What lanes can hold: a payload with whatever a door or a link needs beside it.
pub trait Parcel: Send {
    /// Its content.
    fn payload(&self) -> &Payload;

    /// The same, to be copied.
    fn payload_mut(&mut self) -> &mut Payload;

    /// The same number for all packets of one sender to one receiver.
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
        flow_hash(&self.src, &self.dst)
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

/// A packet in a lane.
#[derive(Debug)]
pub(super) struct Waiting<P> {
    pub(super) packet: P,
    /// The payload is an allocation of its own, not a slice of a read chunk.
    pub(super) copied: bool,
    pub(super) since: Instant,
}

impl<P: Parcel> Waiting<P> {
    /// What a queued packet costs beside its payload: the header and its place in the lane.
    pub(super) const OVERHEAD: usize = size_of::<Self>();

    /// Its share of the connection's own bound.
    pub(super) fn cost(&self) -> usize {
        Self::cost_of(&self.packet)
    }

    /// The most memory it may keep from being freed.
    pub(super) fn held(&self) -> usize {
        if self.copied { self.cost() } else { Self::uncopied_cost(&self.packet) }
    }

    pub(super) fn cost_of(packet: &P) -> usize {
        packet.payload().len() + Self::OVERHEAD
    }

    pub(super) fn uncopied_cost(packet: &P) -> usize {
        packet.payload().len().max(buffers::CHUNK_MAX) + Self::OVERHEAD
    }
}
