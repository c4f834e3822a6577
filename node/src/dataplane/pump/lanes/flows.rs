//! The data lane: packets wait by flow, and flows take turns, so that a bulk transfer does not slow the others of its connection (RFC 8290).

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::codel::Codel;
use super::waiting::{Parcel, Waiting};
use crate::dataplane::pump::pacer::slots;

/// Flows that are told apart. More share turns, each keeping its order.
const FLOWS: u64 = 64;

/// Bytes that a flow may send in one turn: two full packets.
const TURN_BYTES: isize = 3_000;

/// Packets of one sender to one receiver.
#[derive(Debug)]
struct Flow<P> {
    number: u64,
    /// Never empty.
    packets: VecDeque<Waiting<P>>,
    bytes: usize,
    /// What is left of its turn.
    credit: isize,
    codel: Codel,
}

/// Packets that wait, and the turns of their flows.
#[derive(Debug)]
pub(super) struct Flows<P> {
    turns: VecDeque<Flow<P>>,
    len: usize,
    /// What they use when they leave.
    slots: f64,
}

impl<P: Parcel> Flows<P> {
    pub(super) const fn new() -> Self {
        Self { turns: VecDeque::new(), len: 0, slots: 0.0 }
    }

    pub(super) const fn len(&self) -> usize {
        self.len
    }

    pub(super) const fn slots(&self) -> f64 {
        self.slots
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Waiting<P>> {
        self.turns.iter().flat_map(|flow| &flow.packets)
    }

    /// A new flow gets room for the `followers` of its first packet.
    pub(super) fn push(&mut self, waiting: Waiting<P>, followers: usize) {
        self.len += 1;
        self.slots += slots(waiting.packet.payload().len());
        let (number, cost) = (waiting.packet.flow() % FLOWS, waiting.cost());
        if let Some(flow) = self.turns.iter_mut().find(|flow| flow.number == number) {
            flow.bytes += cost;
            flow.packets.push_back(waiting);
            return;
        }
        let mut packets = VecDeque::with_capacity(1 + followers);
        packets.push_back(waiting);
        self.turns.push_back(Flow { number, packets, bytes: cost, credit: TURN_BYTES, codel: Codel::default() });
    }

    /// The packet whose turn it is, and whether it is to be dropped because its queue stands.
    pub(super) fn pop(&mut self, round_trip: Duration, now: Instant) -> Option<(Waiting<P>, bool)> {
        while self.turns.front()?.credit <= 0 {
            self.turns[0].credit += TURN_BYTES;
            self.turns.rotate_left(1);
        }
        let flow = &mut self.turns[0];
        let first = flow.packets.front()?;
        let (waited, len) = (now.saturating_duration_since(first.since), first.packet.payload().len());
        let drops = flow.codel.drops(waited, len, flow.packets.len(), round_trip, now);
        if !drops {
            flow.credit -= first.cost().cast_signed();
        }
        Some((self.take(0)?, drops))
    }

    /// The packet whose turn it is, however long it has waited.
    pub(super) fn pop_any(&mut self) -> Option<Waiting<P>> {
        if self.turns.is_empty() { None } else { self.take(0) }
    }

    /// The oldest packet of the flow that holds most.
    pub(super) fn pop_of_the_fattest(&mut self) -> Option<Waiting<P>> {
        // Of equals the one whose turn comes first.
        let (at, _) = self.turns.iter().enumerate().rev().max_by_key(|(_, flow)| flow.bytes)?;
        self.take(at)
    }

    fn take(&mut self, at: usize) -> Option<Waiting<P>> {
        let flow = &mut self.turns[at];
        let waiting = flow.packets.pop_front()?;
        flow.bytes -= waiting.cost();
        if flow.packets.is_empty() {
            self.turns.remove(at);
        }
        self.len -= 1;
        self.slots -= slots(waiting.packet.payload().len());
        Some(waiting)
    }
}
