//! The bounded outgoing queues of a connection (control, liveness and data), and the memory budget that all connections share.
//!
//! The router pushes and the connection's writer pops. A push never blocks: a full liveness or data queue drops the oldest
//! packet of its largest sender, and a full control queue closes the connection.

mod budget;
mod codel;
mod flows;
mod pause;
mod state;
mod waiting;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use causeway_proto::key::NodePublic;
use causeway_proto::limits::PACKET_LEN_MAX;
use causeway_proto::packet::{Class, RoutedPacket};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{buffers, pacer, wake};
use crate::dataplane::forward::accounting::{Accounting, Leaving, Neighbour};
use crate::dataplane::forward::{DropCounts, DropReason, PacketForwarder, Verdict};
pub(crate) use crate::dataplane::limits::config::CLIENT_QUEUE_BYTES;
use crate::dataplane::limits::config::Limits;
pub(crate) use budget::MemoryBudget;
use flows::Flows;
use state::{Departures, Queues};
pub(crate) use waiting::Parcel;
use waiting::Waiting;

/// The limits of one connection's queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueLimits {
    /// Control frames.
    pub control: usize,
    /// Packets in the liveness queue.
    pub liveness: usize,
    /// Packets in the data queue.
    pub data: usize,
    /// The number of queued data packets at which a reader yields, so that a writer that is not blocked can run.
    pub turn: usize,
    /// Bytes of both packet queues together.
    pub bytes: usize,
    /// Whether `bytes` shrinks when the shared memory budget runs low.
    pub shrinks: bool,
}

/// The packets that a prober keeps in flight must fit.
const _: () = assert!(32 * (PACKET_LEN_MAX + size_of::<Waiting<RoutedPacket>>()) <= CLIENT_QUEUE_BYTES);

impl QueueLimits {
    /// A client. Its control frames are answers and notices, which have their own rate limits.
    pub(crate) const CLIENT: Self =
        Self { control: 256, liveness: 256, data: 4_096, turn: 24, bytes: CLIENT_QUEUE_BYTES, shrinks: true };
    /// A link to an upstream derper: 2,048 packets, 4 MiB. Its control frames are one request and pongs.
    pub(crate) const DERPER: Self =
        Self { control: 16, liveness: 512, data: 1_536, turn: 1_152, bytes: 4 * 1024 * 1024, shrinks: false };
    /// A link to another node: 4,096 packets, 8 MiB.
    pub const LINK: Self =
        Self { control: 4_096, liveness: 1_024, data: 3_072, turn: 2_304, bytes: 8 * 1024 * 1024, shrinks: false };
}

/// The most packets per connection that are queued as slices of their read chunk: about one read's worth. A writer that keeps up
/// needs no copy. Further packets wait longer, so small ones are copied to avoid pinning whole chunks.
const UNCOPIED_MAX: usize = 32;

/// The state that the queues of all connections share.
#[derive(Clone, Debug)]
pub struct PumpShared {
    /// The node's packet accounting.
    pub accounting: Arc<Accounting>,
    /// The memory budget of all queues.
    pub budget: Arc<MemoryBudget>,
}

impl PumpShared {
    /// New accounting, and the default budget.
    #[must_use]
    pub fn new() -> Self {
        Self { accounting: Arc::default(), budget: Arc::new(MemoryBudget::new(Limits::default().queue_bytes_total)) }
    }
}

impl Default for PumpShared {
    fn default() -> Self {
        Self::new()
    }
}

/// Why a control frame was not queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ControlRefused {
    /// The queue is full, which closed the connection.
    #[error("the control queue is full")]
    Full,
    /// The connection was already closed.
    #[error("the connection is closed")]
    Closed,
}

/// The queues of one connection. `C` is its kind of control frame, `P` its kind of packet.
pub struct Outbox<C, P: Parcel> {
    queues: Mutex<Queues<C, P>>,
    wakes: Arc<Notify>,
    /// The writer is waiting for the socket.
    blocked: AtomicBool,
    stalled: AtomicBool,
    /// The socket's RTT in microseconds, or 0 if unknown.
    round_trip_us: AtomicU32,
    drops: DropCounts,
    limits: QueueLimits,
    to: Neighbour,
    shared: PumpShared,
}

impl<C, P: Parcel> std::fmt::Debug for Outbox<C, P> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Outbox").field("to", &self.to).finish_non_exhaustive()
    }
}

/// The state of one connection's packet queues, for operators.
#[derive(Debug)]
pub(crate) struct Queue {
    pub(crate) bytes: usize,
    /// How long the oldest has waited so far.
    pub(crate) oldest: Duration,
    /// The queueing delay of the last batch that was written.
    pub(crate) last_wait: Duration,
}

/// The frames of one write.
#[derive(Debug)]
pub struct Batch<C, P> {
    /// Control frames, in order.
    pub control: Vec<C>,
    /// The answer to the last ping.
    pub pong: Option<[u8; 8]>,
    /// Packets, in the order to write.
    pub packets: Vec<P>,
    /// Payload bytes of `packets`.
    pub payload_bytes: usize,
    /// The queueing delay of the first data packet.
    waited: Option<Duration>,
    /// The pacer is holding further packets back.
    pub(super) paces: bool,
}

impl<C, P> Default for Batch<C, P> {
    fn default() -> Self {
        Self { control: Vec::new(), pong: None, packets: Vec::new(), payload_bytes: 0, waited: None, paces: false }
    }
}

impl<C, P> Batch<C, P> {
    /// Whether there is nothing to write.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.control.is_empty() && self.pong.is_none() && self.packets.is_empty()
    }

    fn add(&mut self, waiting: Waiting<P>) -> usize
    where
        P: Parcel,
    {
        let cost = waiting.cost();
        self.payload_bytes += waiting.packet.payload().len();
        self.packets.push(waiting.packet);
        cost
    }
}

/// The most control frames in one batch, so that a watcher's initial list leaves room for packets.
const BATCH_CONTROL: usize = 256;

/// The control frames and data flows that an idle connection keeps room for.
const IDLE_CAPACITY: usize = 4;

impl<C, P: Parcel> Outbox<C, P> {
    /// Empty queues of a connection to `to`.
    #[must_use]
    pub fn new(limits: QueueLimits, to: Neighbour, shared: PumpShared) -> Self {
        let queues = Queues::new(limits.control);
        let (blocked, stalled) = (AtomicBool::new(false), AtomicBool::new(false));
        let (queues, wakes, round_trip_us) = (Mutex::new(queues), Arc::default(), AtomicU32::new(0));
        Self { queues, wakes, blocked, stalled, round_trip_us, drops: DropCounts::default(), limits, to, shared }
    }

    /// Queues a control frame. After [`Self::finish`], it is discarded.
    ///
    /// # Errors
    /// [`ControlRefused`]. A full queue closes the connection.
    pub fn push_control(&self, frame: C) -> Result<(), ControlRefused> {
        let mut queues = self.queues.lock();
        if queues.finishing {
            return Ok(());
        }
        if queues.closed {
            return Err(ControlRefused::Closed);
        }
        if queues.control.len() >= queues.control_max {
            self.close_locked(&mut queues);
            return Err(ControlRefused::Full);
        }
        queues.control.push_back(frame);
        self.wake(&mut queues);
        Ok(())
    }

    /// Queues the notice that `peer` has left, once. These do not count towards the limit of the control queue, because the
    /// receiver does not cause them. Its subscriptions bound them.
    pub(crate) fn push_departure(&self, peer: NodePublic, frame: fn(NodePublic) -> C) {
        let mut queues = self.queues.lock();
        if !queues.closed && !queues.finishing {
            queues.departures.get_or_insert_with(|| Box::new(Departures { peers: BTreeSet::new(), frame })).peers.insert(peer);
            self.wake(&mut queues);
        }
    }

    /// Queues the answer to a ping. Returns false if one is already queued, or the connection is closed.
    pub(crate) fn push_pong(&self, data: [u8; 8]) -> bool {
        let mut queues = self.queues.lock();
        if queues.closed || queues.pong.is_some() {
            return false;
        }
        queues.pong = Some(data);
        self.wake(&mut queues);
        true
    }

    /// Raises the limit of the control queue, because a watcher gets one frame per client.
    pub(crate) fn raise_control_limit(&self, control: usize) {
        let mut queues = self.queues.lock();
        queues.control_max = queues.control_max.max(control);
    }

    /// Stops accepting frames. The writer exits once it has flushed the queues.
    pub fn finish(&self) {
        let mut queues = self.queues.lock();
        (queues.finishing, queues.paused) = (true, false);
        queues.release(usize::MAX);
        self.wake(&mut queues);
    }

    /// Closes the queues: their contents are dropped, and the writer exits.
    pub fn close(&self) {
        self.close_locked(&mut self.queues.lock());
    }

    /// Whether the queues are closed.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.queues.lock().closed
    }

    /// Whether a write has made no progress for too long.
    #[must_use]
    pub(crate) fn is_stalled(&self) -> bool {
        self.stalled.load(Ordering::Relaxed)
    }

    pub(crate) fn set_blocked(&self, blocked: bool) {
        self.blocked.store(blocked, Ordering::Relaxed);
    }

    pub(crate) fn set_stalled(&self, stalled: bool) {
        self.stalled.store(stalled, Ordering::Relaxed);
    }

    /// Sets the RTT that packets to a client are paced for. Nodes and derpers do their own pacing.
    pub(crate) fn set_round_trip(&self, round_trip: Duration) {
        if self.to != Neighbour::Client {
            return;
        }
        self.round_trip_us.store(u32::try_from(round_trip.as_micros()).unwrap_or(u32::MAX), Ordering::Relaxed);
    }

    /// Sends packets as they arrive, whatever the RTT.
    pub(crate) fn disable_pacing(&self) {
        self.queues.lock().is_pacing_disabled = true;
    }

    /// Takes the RTT of a ping through a proxy, where the socket's RTT covers only part of the path.
    pub(crate) fn note_proxied_ping(&self, round_trip: Duration) {
        let shortest = &mut self.queues.lock().proxied_round_trip;
        *shortest = Some(shortest.map_or(round_trip, |shortest| shortest.min(round_trip)));
    }

    /// The shortest RTT to the client, through any proxy.
    pub(crate) fn min_round_trip(&self) -> Duration {
        self.round_trip(&self.queues.lock())
    }

    fn round_trip(&self, queues: &Queues<C, P>) -> Duration {
        queues.proxied_round_trip.unwrap_or_else(|| Duration::from_micros(self.round_trip_us.load(Ordering::Relaxed).into()))
    }

    /// Drops the next bulk packet, so that its sender slows down. This is for a queue beyond the socket, which CoDel cannot see.
    pub(crate) fn drop_next_bulk(&self) {
        self.queues.lock().drops_next_bulk = true;
    }

    pub(crate) fn queue(&self) -> Queue {
        let queues = self.queues.lock();
        let since = queues.liveness.iter().chain(queues.data.iter()).map(|waiting| waiting.since).min();
        let oldest = since.map_or(Duration::ZERO, |since| wake::clock().saturating_duration_since(since));
        Queue { bytes: queues.bytes, oldest, last_wait: queues.last_wait }
    }

    /// The packets that these queues have dropped or refused.
    pub(crate) const fn drops(&self) -> &DropCounts {
        &self.drops
    }

    pub(crate) const fn to(&self) -> Neighbour {
        self.to
    }

    pub(crate) fn budget(&self) -> &MemoryBudget {
        &self.shared.budget
    }

    pub(crate) fn accounting(&self) -> &Accounting {
        &self.shared.accounting
    }

    /// Waits until there may be something to pop. Cancel safe: a wakeup is kept for the next call.
    pub(crate) async fn wait(&self) {
        self.wakes.notified().await;
    }

    /// Fills `batch`, with up to about `max_bytes` of packets. If it stays empty, the next push wakes the writer. Returns false
    /// once the queues are closed, or finished and empty.
    pub fn pop(&self, batch: &mut Batch<C, P>, max_bytes: usize) -> bool {
        let mut guard = self.queues.lock();
        let queues = &mut *guard;
        if queues.closed {
            return false;
        }
        batch.pong = queues.pong.take();
        queues.pop_control(BATCH_CONTROL, batch);
        let (held, round_trip, mut dropped) = (queues.held, self.round_trip(queues), Leaving::default());
        queues.release_due(round_trip);
        let max_bytes = match queues.bytes {
            _ if queues.paused => 0,
            // A small remainder is not worth a write of its own.
            all if all <= max_bytes.saturating_add(max_bytes / 4) => all.max(max_bytes),
            _ => max_bytes,
        };
        // Liveness packets go first, but leave a quarter of the batch to queued data.
        let first_share = if queues.data.is_empty() { max_bytes } else { max_bytes / 4 * 3 };
        let taken = queues.pop_liveness(first_share, batch);
        queues.pop_data(max_bytes.saturating_sub(taken), round_trip, batch, &mut dropped);
        let freed = held - queues.held;
        let waited = batch.waited.take();
        queues.last_wait = waited.unwrap_or(queues.last_wait);
        batch.paces = queues.paced() > 0;
        queues.writer_sleeps = batch.is_empty();
        if queues.writer_sleeps && !batch.paces {
            queues.control.shrink_to(IDLE_CAPACITY);
            queues.liveness.shrink_to(0);
            queues.data.shrink_to(IDLE_CAPACITY);
        }
        let goes_on = !(queues.writer_sleeps && queues.finishing);
        drop(guard);
        if freed > 0 {
            self.shared.budget.give_back(freed);
        }
        if let Some(waited) = waited {
            self.shared.accounting.waited(waited);
        }
        self.count_dropped_oldest(dropped);
        goes_on
    }

    fn count_dropped_oldest(&self, dropped: Leaving) {
        if dropped.packets() > 0 {
            self.drops.add(DropReason::QueueHead, dropped.packets());
            self.shared.accounting.dropped_from_queue(DropReason::QueueHead, dropped);
        }
    }

    fn wake(&self, queues: &mut Queues<C, P>) {
        if std::mem::take(&mut queues.writer_sleeps) {
            wake::wake(&self.wakes);
        }
    }

    fn close_locked(&self, queues: &mut Queues<C, P>) {
        if std::mem::replace(&mut queues.closed, true) {
            return;
        }
        queues.release(usize::MAX);
        let mut dropped = Leaving::default();
        queues.liveness.iter().chain(queues.data.iter()).for_each(|waiting| dropped.add(waiting.packet.payload()));
        self.shared.accounting.dropped_from_queue(DropReason::GoneDisconnected, dropped);
        self.shared.budget.give_back(std::mem::take(&mut queues.held));
        (queues.bytes, queues.uncopied) = (0, 0);
        (queues.control, queues.departures) = (VecDeque::new(), None);
        (queues.liveness, queues.data) = (Flows::new(), Flows::new());
        self.wakes.notify_one();
    }

    /// Drops packets until one of `class` and `cost` fits. Returns false if it cannot fit.
    fn make_room(&self, queues: &mut Queues<C, P>, class: Class, cost: usize) -> bool {
        let cap = if self.limits.shrinks { self.shared.budget.cap(self.limits.bytes) } else { self.limits.bytes };
        loop {
            let is_full = match class {
                Class::Liveness => queues.liveness.len() >= self.limits.liveness,
                Class::Data => queues.data.len() + queues.paced() >= self.limits.data,
            };
            if !is_full && queues.bytes + cost <= cap {
                return true;
            }
            if cost > cap || !self.drop_oldest(queues, is_full.then_some(class)) {
                return false;
            }
        }
    }

    /// Drops a packet of the largest flow: in the queue `full` that is at its packet limit, or else in either. Returns false if
    /// there is none.
    #[cold]
    fn drop_oldest(&self, queues: &mut Queues<C, P>, full: Option<Class>) -> bool {
        queues.release(usize::MAX);
        let is_liveness_larger = || queues.liveness.largest().unwrap_or_default().0 > queues.data.largest().unwrap_or_default().0;
        let from_liveness = full.map_or_else(is_liveness_larger, |class| class == Class::Liveness);
        let victim = if from_liveness { queues.liveness.pop_from_largest() } else { queues.data.pop_from_largest() };
        let Some(victim) = victim else { return false };
        queues.left(&victim);
        self.shared.budget.give_back(victim.held());
        let mut dropped = Leaving::default();
        dropped.add(victim.packet.payload());
        self.count_dropped_oldest(dropped);
        true
    }

    /// Charges the packet to `prepaid`, or else to the memory budget. It stays a slice of its chunk if it is large or likely to be
    /// written soon, and is copied otherwise. Returns whether it was copied, or `None` if the budget is exhausted.
    fn hold(&self, queues: &Queues<C, P>, packet: &mut P, prepaid: &mut usize) -> Option<bool> {
        if let Some(rest) = prepaid.checked_sub(Waiting::uncopied_cost(packet)) {
            *prepaid = rest;
            return Some(false);
        }
        let budget = &self.shared.budget;
        if packet.payload().len() > buffers::CHUNK_MAX / 2 {
            return budget.take(Waiting::uncopied_cost(packet)).then_some(false);
        }
        if queues.uncopied < UNCOPIED_MAX && budget.take_spare(Waiting::uncopied_cost(packet)) {
            return Some(false);
        }
        if !budget.take(Waiting::copied_cost(packet)) {
            return None;
        }
        packet.payload_mut().detach();
        Some(true)
    }

    /// Whether the queues are about to overflow only because the writer has not run. Yielding does not help a writer that is
    /// blocked on its socket, and would delay the sender's packets to others.
    fn fills(&self, queues: &Queues<C, P>) -> bool {
        (queues.data.len() >= self.limits.turn || 4 * queues.bytes >= 3 * self.limits.bytes)
            && !queues.paused
            && !self.blocked.load(Ordering::Relaxed)
    }

    /// Queues `packet`, and then those of `tail` until one is refused or the queue fills. All have one class and flow. The verdict
    /// is that of the last packet taken. Returns `packet` as `NotHere` if the connection is closed or finishing.
    pub(crate) fn forward_burst(&self, mut packet: P, mut tail: impl ExactSizeIterator<Item = P>) -> Verdict<P> {
        let mut guard = self.queues.lock();
        let queues = &mut *guard;
        if queues.closed || queues.finishing {
            return Verdict::NotHere(packet);
        }
        let (class, flow, since, mut queued) = (packet.payload().class(), packet.flow(), wake::now(), 0);
        let paces = !queues.is_pacing_disabled && self.round_trip(queues) >= pacer::RTT_MIN;
        // All threads share the budget, so a burst that stays uncopied is charged in one step.
        let burst_cost = (1 + tail.len()).min(UNCOPIED_MAX.saturating_sub(queues.uncopied)) * Waiting::uncopied_cost(&packet);
        let mut prepaid = if burst_cost > 0 && self.shared.budget.take_spare(burst_cost) { burst_cost } else { 0 };
        let verdict = loop {
            if !self.make_room(queues, class, Waiting::cost_of(&packet)) {
                break self.refuse(DropReason::QueueTail, &packet);
            }
            let Some(copied) = self.hold(queues, &mut packet, &mut prepaid) else {
                break self.refuse(DropReason::QueueMemory, &packet);
            };
            queues.push_back(flow, Waiting { packet, copied, since }, tail.len(), paces);
            queued += 1;
            if self.fills(queues) {
                wake::queue_fills();
                break Verdict::Queued;
            }
            let Some(next) = tail.next() else { break Verdict::Queued };
            packet = next;
        };
        if prepaid > 0 {
            self.shared.budget.give_back(prepaid);
        }
        self.shared.accounting.queued(queued);
        if queued > 0 {
            self.wake(queues);
        }
        verdict
    }

    fn refuse(&self, reason: DropReason, packet: &P) -> Verdict<P> {
        self.shared.accounting.dropped(reason, packet.payload());
        self.drops.add(reason, 1);
        Verdict::Dropped(reason)
    }
}

impl<C: Send, P: Parcel> PacketForwarder<P> for Outbox<C, P> {
    /// Queues the packet, or returns it as `NotHere` if the connection is closed or finishing.
    fn forward(&self, packet: P) -> Verdict<P> {
        self.forward_burst(packet, std::iter::empty())
    }
}

impl<C, P: Parcel> Drop for Outbox<C, P> {
    fn drop(&mut self) {
        self.close();
    }
}

#[cfg(test)]
mod tests;
