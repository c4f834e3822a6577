//! What an outbox keeps behind its lock: the queued frames, their cost, and the writer's state.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use causeway_proto::key::NodePublic;
use causeway_proto::packet::Class;

use super::flows::Flows;
use super::waiting::{Parcel, Waiting};
use super::{Batch, UNCOPIED_MAX};
use crate::dataplane::forward::accounting::Leaving;
use crate::dataplane::pump::pacer::{self, Arrival, Pacer};
use crate::dataplane::pump::wake;
use crate::dataplane::pump::wireguard::{is_bulk, is_tunnel_data};

/// The peers whose departure is yet to be written, and how to make a frame for one.
pub(super) struct Departures<C> {
    pub(super) peers: BTreeSet<NodePublic>,
    pub(super) frame: fn(NodePublic) -> C,
}

pub(super) struct Queues<C, P> {
    pub(super) control: VecDeque<C>,
    pub(super) departures: Option<Box<Departures<C>>>,
    pub(super) pong: Option<[u8; 8]>,
    pub(super) liveness: Flows<P>,
    pub(super) data: Flows<P>,
    /// The cost of both packet queues, which [`QueueLimits::bytes`] bounds.
    pub(super) bytes: usize,
    /// The memory that their packets pin.
    pub(super) held: usize,
    /// How many of their packets are slices of read chunks.
    pub(super) uncopied: usize,
    /// Holds acknowledgements before they join `data`. Allocated for the first that a distant client gets.
    pacer: Option<Box<Pacer<Waiting<P>>>>,
    pub(super) is_pacing_disabled: bool,
    /// How long the first data packet of the last batch had waited.
    pub(super) last_wait: Duration,
    pub(super) control_max: usize,
    pub(super) writer_sleeps: bool,
    pub(super) drops_next_bulk: bool,
    /// The shortest RTT of a ping, if the client is behind a proxy.
    pub(super) proxied_round_trip: Option<Duration>,
    /// Packets are held, but control frames are still written.
    pub(super) paused: bool,
    pub(super) finishing: bool,
    pub(super) closed: bool,
}

impl<C, P: Parcel> Queues<C, P> {
    pub(super) fn new(control_max: usize) -> Self {
        Self {
            control: VecDeque::new(),
            departures: None,
            pong: None,
            liveness: Flows::new(),
            data: Flows::new(),
            bytes: 0,
            held: 0,
            uncopied: 0,
            pacer: None,
            is_pacing_disabled: false,
            last_wait: Duration::ZERO,
            control_max,
            writer_sleeps: false,
            drops_next_bulk: false,
            proxied_round_trip: None,
            paused: false,
            finishing: false,
            closed: false,
        }
    }

    /// Adds a packet of `flow`. `paces` says whether an acknowledgement may be held.
    pub(super) fn push_back(&mut self, flow: u64, waiting: Waiting<P>, tail_len: usize, paces: bool) {
        self.bytes += waiting.cost();
        self.held += waiting.held();
        self.uncopied += usize::from(!waiting.copied);
        let payload = waiting.packet.payload();
        match payload.class() {
            Class::Liveness => self.liveness.push(flow, waiting, tail_len),
            Class::Data if paces && pacer::is_small(payload.len()) && is_tunnel_data(payload) => {
                let arrival = Arrival { flow, len: payload.len(), at: waiting.since };
                if let Some(passing) = self.pacer.get_or_insert_default().offer(arrival, waiting) {
                    self.data.push(passing.packet.flow(), passing, 0);
                }
            }
            Class::Data => self.data.push(flow, waiting, tail_len),
        }
    }

    /// How many acknowledgements the pacer holds.
    pub(super) fn paced(&self) -> usize {
        self.pacer.as_ref().map_or(0, |pacer| pacer.len())
    }

    /// Moves the acknowledgements that are due to the data queue, so that they never overtake a packet.
    pub(super) fn release_due(&mut self, round_trip: Duration) {
        if let Some(pacer) = &mut self.pacer {
            let due = pacer.due(round_trip, wake::clock());
            self.release(due);
        }
    }

    /// Moves the oldest `count` acknowledgements to the data queue. CoDel does not count the time for which they were held.
    pub(super) fn release(&mut self, count: usize) {
        let Some(pacer) = self.pacer.as_mut().filter(|_| count > 0) else { return };
        let since = wake::now();
        for waiting in std::iter::from_fn(|| pacer.take()).take(count) {
            self.data.push(waiting.packet.flow(), Waiting { since, ..waiting }, 0);
        }
    }

    pub(super) fn left(&mut self, waiting: &Waiting<P>) {
        self.bytes -= waiting.cost();
        self.held -= waiting.held();
        self.uncopied -= usize::from(!waiting.copied);
    }

    /// Moves up to `max` control frames to `batch`. Departures come last, so that no ping waits behind thousands.
    pub(super) fn pop_control(&mut self, max: usize, batch: &mut Batch<C, P>) {
        let queued = self.control.len().min(max);
        batch.control.extend(self.control.drain(..queued));
        if let Some(Departures { peers, frame }) = self.departures.as_deref_mut() {
            batch.control.extend(std::iter::from_fn(|| peers.pop_first()).take(max - queued).map(*frame));
            self.departures.take_if(|departures| departures.peers.is_empty());
        }
    }

    /// Moves liveness packets to `batch` until their cost reaches `budget`; the last may exceed it. Returns their cost.
    pub(super) fn pop_liveness(&mut self, budget: usize, batch: &mut Batch<C, P>) -> usize {
        let mut taken = 0;
        while taken < budget
            && let Some(waiting) = self.liveness.pop_any()
        {
            self.left(&waiting);
            taken += batch.add(waiting);
        }
        taken
    }

    /// As [`Self::pop_liveness`] for data packets. Adds those that it drops to `dropped`.
    pub(super) fn pop_data(&mut self, budget: usize, round_trip: Duration, batch: &mut Batch<C, P>, dropped: &mut Leaving) {
        if self.data.is_empty() || budget == 0 {
            return;
        }
        let now = wake::clock();
        let mut taken = 0;
        batch.packets.reserve(self.data.len().min(UNCOPIED_MAX));
        while taken < budget
            && let Some((waiting, drops)) = self.data.pop(round_trip, now)
        {
            self.left(&waiting);
            if drops || (self.drops_next_bulk && is_bulk(waiting.packet.payload())) {
                self.drops_next_bulk = false;
                dropped.add(waiting.packet.payload());
                continue;
            }
            batch.waited.get_or_insert_with(|| now.saturating_duration_since(waiting.since));
            taken += batch.add(waiting);
        }
    }
}
