//! The data queue. It serves flows round-robin, so that a bulk transfer does not delay the others on its connection (RFC 8290).

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::codel::Codel;
use super::waiting::{Parcel, Waiting};

/// The number of hash buckets. Flows that collide share a bucket, and each keeps its order.
const FLOWS: u64 = 64;

/// The bytes that a flow may send per round: two full packets.
const TURN_BYTES: isize = 3_000;

/// The packets from one sender to one receiver.
#[derive(Debug)]
struct Flow<P> {
    number: u64,
    /// Never empty.
    packets: VecDeque<Waiting<P>>,
    bytes: usize,
    /// The bytes that it may still send in this round.
    credit: isize,
    codel: Codel,
}

/// The queued packets by flow, in round-robin order.
#[derive(Debug)]
pub(super) struct Flows<P> {
    turns: VecDeque<Flow<P>>,
    len: usize,
}

impl<P: Parcel> Flows<P> {
    pub(super) const fn new() -> Self {
        Self { turns: VecDeque::new(), len: 0 }
    }

    pub(super) const fn len(&self) -> usize {
        self.len
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Waiting<P>> {
        self.turns.iter().flat_map(|flow| &flow.packets)
    }

    /// A new flow gets room for the `tail_len` packets that follow its first.
    pub(super) fn push(&mut self, waiting: Waiting<P>, tail_len: usize) {
        self.len += 1;
        let (number, cost) = (waiting.packet.flow() % FLOWS, waiting.cost());
        if let Some(flow) = self.turns.iter_mut().find(|flow| flow.number == number) {
            flow.bytes += cost;
            flow.packets.push_back(waiting);
            return;
        }
        let mut packets = VecDeque::with_capacity(1 + tail_len);
        packets.push_back(waiting);
        self.turns.push_back(Flow { number, packets, bytes: cost, credit: TURN_BYTES, codel: Codel::default() });
    }

    /// Pops the next packet, and returns whether CoDel drops it.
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

    /// Pops the next packet without applying CoDel.
    pub(super) fn pop_any(&mut self) -> Option<Waiting<P>> {
        if self.turns.is_empty() { None } else { self.take(0) }
    }

    /// Pops the oldest packet of the flow with the most bytes.
    pub(super) fn pop_from_largest(&mut self) -> Option<Waiting<P>> {
        // On a tie, the flow that is served first.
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
        Some(waiting)
    }
}
