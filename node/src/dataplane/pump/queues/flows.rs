//! A packet queue that serves its flows round-robin, and drops from the largest, so that a busy sender harms no other (RFC 8290).

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use indexmap::IndexMap;
use rustc_hash::FxBuildHasher;

use super::codel::Codel;
use super::waiting::{FLOW_OVERHEAD, Parcel, Waiting};

/// The bytes that a flow may send per round: two full packets.
const TURN_BYTES: isize = 3_000;

/// Beyond this many flows, each returns the room that it does not use.
const ROOMY_FLOWS_MAX: usize = 64;

/// The packets from one sender to one receiver.
#[derive(Debug)]
struct Flow<P> {
    /// Never empty.
    packets: VecDeque<Waiting<P>>,
    bytes: usize,
    /// The bytes that it may still send in this round.
    credit: isize,
    codel: Codel,
}

/// The queued packets by [`Parcel::flow`].
#[derive(Debug)]
pub(super) struct Flows<P> {
    flows: IndexMap<u64, Flow<P>, FxBuildHasher>,
    /// The index of the flow to serve. Past the end, a new round begins.
    turn: usize,
    /// The bytes and ID of every flow. Kept only from an overflow until the queue is empty, because it slows each packet.
    by_size: BTreeSet<(usize, u64)>,
    len: usize,
}

impl<P: Parcel> Flows<P> {
    pub(super) const fn new() -> Self {
        const { assert!(size_of::<Flow<P>>() <= FLOW_OVERHEAD) };
        Self { flows: IndexMap::with_hasher(FxBuildHasher), turn: 0, by_size: BTreeSet::new(), len: 0 }
    }

    pub(super) const fn len(&self) -> usize {
        self.len
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Waiting<P>> {
        self.flows.values().flat_map(|flow| &flow.packets)
    }

    /// Frees the room for more than `flows` flows.
    pub(super) fn shrink_to(&mut self, flows: usize) {
        if self.flows.capacity() > flows {
            self.flows.shrink_to(flows);
        }
    }

    /// Adds a packet of the flow `id`. A new flow gets room for the `tail_len` packets that follow its first.
    pub(super) fn push(&mut self, id: u64, waiting: Waiting<P>, tail_len: usize) {
        // Unlike `entry`, this hashes nothing while there is only one flow.
        let at = self.flows.get_index_of(&id).unwrap_or_else(|| {
            let packets = VecDeque::with_capacity(if self.flows.len() < ROOMY_FLOWS_MAX { 1 + tail_len } else { 1 });
            self.flows.insert_full(id, Flow { packets, bytes: 0, credit: TURN_BYTES, codel: Codel::default() }).0
        });
        let (flow, cost) = (&mut self.flows[at], waiting.cost());
        resize(&mut self.by_size, id, flow.bytes, flow.bytes + cost);
        flow.bytes += cost;
        flow.packets.push_back(waiting);
        self.len += 1;
    }

    /// Pops the next packet, and returns whether CoDel drops it.
    pub(super) fn pop(&mut self, round_trip: Duration, now: Instant) -> Option<(Waiting<P>, bool)> {
        let flow = self.next_flow()?;
        let first = flow.packets.front()?;
        let (waited, len) = (now.saturating_duration_since(first.since), first.packet.payload().len());
        let drops = flow.codel.drops(waited, len, flow.packets.len(), round_trip, now);
        if !drops {
            flow.credit -= first.cost().cast_signed();
        }
        Some((self.take(self.turn)?, drops))
    }

    /// Pops the next packet without applying CoDel.
    pub(super) fn pop_any(&mut self) -> Option<Waiting<P>> {
        let flow = self.next_flow()?;
        flow.credit -= flow.packets.front()?.cost().cast_signed();
        self.take(self.turn)
    }

    /// The bytes and ID of the flow with the most bytes.
    pub(super) fn largest(&mut self) -> Option<(usize, u64)> {
        if self.by_size.is_empty() {
            self.by_size.extend(self.flows.iter().map(|(id, flow)| (flow.bytes, *id)));
        }
        self.by_size.last().copied()
    }

    /// Pops the oldest packet of the flow with the most bytes.
    pub(super) fn pop_from_largest(&mut self) -> Option<Waiting<P>> {
        let (_, id) = self.largest()?;
        self.take(self.flows.get_index_of(&id)?)
    }

    /// Advances the turn to a flow with credit.
    fn next_flow(&mut self) -> Option<&mut Flow<P>> {
        loop {
            if self.turn >= self.flows.len() {
                self.turn = 0;
            }
            let (_, flow) = self.flows.get_index_mut(self.turn)?;
            if flow.credit > 0 {
                return Some(&mut self.flows[self.turn]);
            }
            flow.credit += TURN_BYTES;
            self.turn += 1;
        }
    }

    fn take(&mut self, at: usize) -> Option<Waiting<P>> {
        let is_crowded = self.flows.len() > ROOMY_FLOWS_MAX;
        let (id, flow) = self.flows.get_index_mut(at)?;
        let waiting = flow.packets.pop_front()?;
        resize(&mut self.by_size, *id, flow.bytes, flow.bytes - waiting.cost());
        flow.bytes -= waiting.cost();
        if flow.packets.is_empty() {
            // The newest flow takes its index. Skip that one, or a stream of new flows could keep the turn.
            self.flows.swap_remove_index(at);
            self.turn = if self.flows.is_empty() { 0 } else { self.turn + usize::from(at == self.turn) };
        } else if is_crowded && flow.packets.capacity() > 4 * flow.packets.len() {
            flow.packets.shrink_to_fit();
        }
        self.len -= 1;
        Some(waiting)
    }
}

/// Updates `by_size`, if it is kept.
fn resize(by_size: &mut BTreeSet<(usize, u64)>, id: u64, from: usize, to: usize) {
    if !by_size.is_empty() {
        by_size.remove(&(from, id));
        by_size.extend((to > 0).then_some((to, id)));
    }
}
