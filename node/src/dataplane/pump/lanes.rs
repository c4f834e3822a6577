//! What waits to be written to one connection: control, liveness, data, each bounded; and the memory all of them share.
//!
//! The router pushes, the connection's writer pops. A push never waits: a full liveness or data lane drops its oldest packet, a full
//! control lane closes the connection.

mod budget;
mod codel;
mod flows;
mod pause;
mod waiting;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use causeway_proto::limits::PACKET_LEN_MAX;
use causeway_proto::packet::{Class, RoutedPacket};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::pacer::{Pacer, slots};
use super::{buffers, wake};
use crate::dataplane::forward::accounting::{Accounting, Neighbour, Tally};
use crate::dataplane::forward::{DropCounts, DropReason, PacketForwarder, Verdict};
use crate::dataplane::limits::config::Limits;
pub use crate::dataplane::limits::config::{CLIENT_QUEUE_BYTES, MEMORY_BUDGET_BYTES};
pub use budget::MemoryBudget;
use flows::Flows;
pub use waiting::Parcel;
use waiting::Waiting;

/// Bounds of one connection's lanes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LaneLimits {
    /// Control frames.
    pub control: usize,
    /// Packets in the liveness lane.
    pub liveness: usize,
    /// Packets in the data lane.
    pub data: usize,
    /// Data packets that wait for a writer that could write before it gets its turn.
    pub turn: usize,
    /// Bytes of both packet lanes together.
    pub bytes: usize,
    /// Gets less when the memory of all lanes together runs short.
    pub shrinks: bool,
}

/// The packets that a prober keeps under way must fit.
const _: () = assert!(32 * (PACKET_LEN_MAX + size_of::<Waiting<RoutedPacket>>()) <= CLIENT_QUEUE_BYTES);

impl LaneLimits {
    /// A client: control frames are answers and notices, few by their own limiters.
    pub const CLIENT: Self =
        Self { control: 256, liveness: 256, data: 4_096, turn: 24, bytes: CLIENT_QUEUE_BYTES, shrinks: true };
    /// A link to a stock derper: 2,048 packets, 4 MiB. Its control frames are one request and pongs.
    pub const DERPER: Self =
        Self { control: 16, liveness: 512, data: 1_536, turn: 1_152, bytes: 4 * 1024 * 1024, shrinks: false };
    /// A link to another node: 4,096 packets, 8 MiB.
    pub const LINK: Self =
        Self { control: 4_096, liveness: 1_024, data: 3_072, turn: 2_304, bytes: 8 * 1024 * 1024, shrinks: false };
}

/// Packets of one connection that may wait as slices of the chunk they were read into: about what one read brings. A writer that
/// keeps up takes them from there; more than that wait for longer, and small ones are copied so that they do not hold whole chunks.
const UNCOPIED_MAX: usize = 32;

/// What every connection of a node shares about its queues.
#[derive(Clone, Debug)]
pub struct PumpShared {
    /// The node's books.
    pub accounting: Arc<Accounting>,
    /// Memory of all lanes.
    pub budget: Arc<MemoryBudget>,
}

impl PumpShared {
    /// Fresh books and the default budget.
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
    /// The lane is full, which closed the connection.
    #[error("the control queue is full")]
    Full,
    /// The connection was closed before.
    #[error("the connection is closed")]
    Closed,
}

struct Lanes<C, P> {
    control: VecDeque<C>,
    pong: Option<[u8; 8]>,
    liveness: VecDeque<Waiting<P>>,
    data: Flows<P>,
    /// Cost of both packet lanes.
    bytes: usize,
    /// Memory that their packets hold.
    held: usize,
    /// Packets in them that are slices of read chunks.
    uncopied: usize,
    pacer: Pacer,
    /// How long the first data packet of the last batch had waited.
    last_wait: Duration,
    control_max: usize,
    writer_sleeps: bool,
    /// Packets wait for their time, which the writer knows.
    paces: bool,
    /// Packets wait, control frames do not.
    paused: bool,
    finishing: bool,
    closed: bool,
}

impl<C, P: Parcel> Lanes<C, P> {
    fn push_back(&mut self, waiting: Waiting<P>, followers: usize) {
        self.bytes += waiting.cost();
        self.held += waiting.held();
        self.uncopied += usize::from(!waiting.copied);
        match waiting.packet.payload().class() {
            Class::Liveness => self.liveness.push_back(waiting),
            Class::Data => self.data.push(waiting, followers),
        }
    }

    fn left(&mut self, waiting: &Waiting<P>) {
        self.bytes -= waiting.cost();
        self.held -= waiting.held();
        self.uncopied -= usize::from(!waiting.copied);
    }

    /// Moves packets from the head of the liveness lane until `budget` is used up, but at least one; returns what they cost.
    fn pop_liveness(&mut self, budget: usize, batch: &mut Batch<C, P>) -> usize {
        let mut taken = 0;
        while taken < budget
            && let Some(waiting) = self.liveness.pop_front()
        {
            self.left(&waiting);
            taken += batch.add(waiting);
        }
        taken
    }

    /// The same of the data lane, no more than may go now.
    fn pop_data(&mut self, budget: usize, round_trip: Duration, batch: &mut Batch<C, P>, dropped: &mut Tally) {
        if self.data.is_empty() || budget == 0 {
            return;
        }
        let now = wake::clock();
        let allowed = self.pacer.allows(self.data.slots(), round_trip, now);
        let (mut taken, mut used) = (0, 0.0);
        batch.packets.reserve(self.data.len().min(UNCOPIED_MAX));
        while taken < budget
            && used < allowed
            && let Some((waiting, drops)) = self.data.pop(round_trip, now)
        {
            self.left(&waiting);
            if drops {
                dropped.add(waiting.packet.payload());
                continue;
            }
            batch.waited.get_or_insert(now.saturating_duration_since(waiting.since));
            used += slots(waiting.packet.payload().len());
            taken += batch.add(waiting);
        }
        self.pacer.sent(used);
        self.paces = used >= allowed && !self.data.is_empty();
    }
}

/// The queues of one connection. `C` is its kind of control frame, `P` its kind of packet.
pub struct Outbox<C, P: Parcel> {
    lanes: Mutex<Lanes<C, P>>,
    wakes: Arc<Notify>,
    /// The writer waits for the socket.
    blocked: AtomicBool,
    stalled: AtomicBool,
    /// To the other side and back, in microseconds; 0: not known.
    round_trip_us: AtomicU32,
    drops: DropCounts,
    limits: LaneLimits,
    to: Neighbour,
    shared: PumpShared,
}

impl<C, P: Parcel> std::fmt::Debug for Outbox<C, P> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Outbox").field("to", &self.to).finish_non_exhaustive()
    }
}

/// The packets that wait for one connection, for operators.
#[derive(Debug)]
pub(crate) struct Queue {
    pub(crate) bytes: usize,
    /// How long the oldest has waited so far.
    pub(crate) oldest: Duration,
    /// How long the last ones that were written had waited.
    pub(crate) last_wait: Duration,
}

/// What the writer takes at once.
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
    /// How long the first of the data waited.
    waited: Option<Duration>,
    /// More packets wait for their time.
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

/// Most control frames in one batch, so that a watcher's flood leaves room for packets.
const BATCH_CONTROL: usize = 256;

/// Lane memory that an idle connection may keep; what a burst took beyond is given back.
const IDLE_CAPACITY: usize = 4;

impl<C, P: Parcel> Outbox<C, P> {
    /// Empty lanes of a connection to `to`.
    #[must_use]
    pub fn new(limits: LaneLimits, to: Neighbour, shared: PumpShared) -> Self {
        let lanes = Lanes {
            control: VecDeque::new(),
            pong: None,
            liveness: VecDeque::new(),
            data: Flows::new(),
            bytes: 0,
            held: 0,
            uncopied: 0,
            pacer: Pacer::default(),
            last_wait: Duration::ZERO,
            control_max: limits.control,
            writer_sleeps: false,
            paces: false,
            paused: false,
            finishing: false,
            closed: false,
        };
        let (blocked, stalled) = (AtomicBool::new(false), AtomicBool::new(false));
        let (lanes, wakes, round_trip_us) = (Mutex::new(lanes), Arc::default(), AtomicU32::new(0));
        Self { lanes, wakes, blocked, stalled, round_trip_us, drops: DropCounts::default(), limits, to, shared }
    }

    /// Queues a control frame; one that comes after [`Self::finish`] is forgotten.
    ///
    /// # Errors
    /// [`ControlRefused`]; a full lane closes the connection.
    pub fn push_control(&self, frame: C) -> Result<(), ControlRefused> {
        let mut lanes = self.lanes.lock();
        if lanes.finishing {
            return Ok(());
        }
        if lanes.closed {
            return Err(ControlRefused::Closed);
        }
        if lanes.control.len() >= lanes.control_max {
            self.close_locked(&mut lanes);
            return Err(ControlRefused::Full);
        }
        lanes.control.push_back(frame);
        self.wake(&mut lanes);
        Ok(())
    }

    /// Puts the answer to a ping into its one slot; false if one waits there already.
    pub fn push_pong(&self, data: [u8; 8]) -> bool {
        let mut lanes = self.lanes.lock();
        if lanes.closed || lanes.pong.is_some() {
            return false;
        }
        lanes.pong = Some(data);
        self.wake(&mut lanes);
        true
    }

    /// Raises the bound of the control lane: a watcher gets one frame per client.
    pub fn raise_control_limit(&self, control: usize) {
        let mut lanes = self.lanes.lock();
        lanes.control_max = lanes.control_max.max(control);
    }

    /// Takes nothing more: the writer ends as soon as it has written what waits.
    pub fn finish(&self) {
        let mut lanes = self.lanes.lock();
        (lanes.finishing, lanes.paused) = (true, false);
        self.wake(&mut lanes);
    }

    /// Closes the lanes: what waits is dropped, the writer ends.
    pub fn close(&self) {
        self.close_locked(&mut self.lanes.lock());
    }

    /// Whether the lanes take nothing any more.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.lanes.lock().closed
    }

    /// Whether the writer has made no progress for too long although something waits.
    #[must_use]
    pub fn is_stalled(&self) -> bool {
        self.stalled.load(Ordering::Relaxed)
    }

    pub(crate) fn set_blocked(&self, blocked: bool) {
        self.blocked.store(blocked, Ordering::Relaxed);
    }

    pub(crate) fn set_stalled(&self, stalled: bool) {
        self.stalled.store(stalled, Ordering::Relaxed);
    }

    /// Packets for a client go at a pace that suits a connection with this round trip. Nodes and derpers spread them themselves.
    pub(crate) fn set_round_trip(&self, round_trip: Duration) {
        if self.to != Neighbour::Client {
            return;
        }
        self.round_trip_us.store(u32::try_from(round_trip.as_micros()).unwrap_or(u32::MAX), Ordering::Relaxed);
    }

    pub(crate) fn queue(&self) -> Queue {
        let lanes = self.lanes.lock();
        let since = lanes.liveness.iter().chain(lanes.data.iter()).map(|waiting| waiting.since).min();
        let oldest = since.map_or(Duration::ZERO, |since| wake::clock().saturating_duration_since(since));
        Queue { bytes: lanes.bytes, oldest, last_wait: lanes.last_wait }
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

    /// Waits until there may be something to pop. Cancel safe: a wake is kept for the next wait.
    pub(crate) async fn wait(&self) {
        self.wakes.notified().await;
    }

    /// Takes the next batch, up to about `max_bytes` of packets. If there is nothing, notes that the writer goes to sleep; false if nothing
    /// will come any more.
    pub fn pop(&self, batch: &mut Batch<C, P>, max_bytes: usize) -> bool {
        let mut guard = self.lanes.lock();
        let lanes = &mut *guard;
        if lanes.closed {
            return false;
        }
        batch.pong = lanes.pong.take();
        let control = lanes.control.len().min(BATCH_CONTROL);
        batch.control.extend(lanes.control.drain(..control));
        let held = lanes.held;
        let max_bytes = match lanes.bytes {
            _ if lanes.paused => 0,
            // A small remainder is not worth a write of its own.
            all if all <= max_bytes.saturating_add(max_bytes / 4) => all.max(max_bytes),
            _ => max_bytes,
        };
        // Liveness goes first, but leaves a quarter to data that waits.
        let first_share = if lanes.data.is_empty() { max_bytes } else { max_bytes / 4 * 3 };
        let taken = lanes.pop_liveness(first_share, batch);
        lanes.paces = false;
        // Who finishes has no time for a pace.
        let round_trip_us = if lanes.finishing { 0 } else { self.round_trip_us.load(Ordering::Relaxed) };
        let (round_trip, mut dropped) = (Duration::from_micros(round_trip_us.into()), Tally::default());
        lanes.pop_data(max_bytes.saturating_sub(taken), round_trip, batch, &mut dropped);
        let freed = held - lanes.held;
        let waited = batch.waited.take();
        lanes.last_wait = waited.unwrap_or(lanes.last_wait);
        batch.paces = lanes.paces;
        lanes.writer_sleeps = batch.is_empty();
        if lanes.writer_sleeps && !lanes.paces {
            lanes.control.shrink_to(IDLE_CAPACITY);
            lanes.liveness.shrink_to(0);
        }
        let goes_on = !(lanes.writer_sleeps && lanes.finishing);
        drop(guard);
        if freed > 0 {
            self.shared.budget.give_back(freed);
        }
        if let Some(waited) = waited {
            self.shared.accounting.waited(waited);
        }
        self.count_dropped_oldest(&dropped);
        goes_on
    }

    fn count_dropped_oldest(&self, dropped: &Tally) {
        if dropped.packets() > 0 {
            self.shared.accounting.dropped_from_queue(DropReason::QueueHead, dropped);
            self.drops.add(DropReason::QueueHead, dropped.packets());
        }
    }

    fn wake(&self, lanes: &mut Lanes<C, P>) {
        if std::mem::take(&mut lanes.writer_sleeps) {
            wake::wake(&self.wakes);
        }
    }

    fn close_locked(&self, lanes: &mut Lanes<C, P>) {
        if std::mem::replace(&mut lanes.closed, true) {
            return;
        }
        let mut dropped = Tally::default();
        lanes.liveness.iter().chain(lanes.data.iter()).for_each(|waiting| dropped.add(waiting.packet.payload()));
        self.shared.accounting.dropped_from_queue(DropReason::GoneDisconnected, &dropped);
        self.shared.budget.give_back(std::mem::take(&mut lanes.held));
        (lanes.bytes, lanes.uncopied) = (0, 0);
        lanes.control = VecDeque::new();
        lanes.liveness = VecDeque::new();
        lanes.data = Flows::new();
        self.wakes.notify_one();
    }

    /// Makes room for `cost` bytes in the lane of `class`: drops the oldest data first, then the oldest of the lane itself.
    fn make_room(&self, lanes: &mut Lanes<C, P>, class: Class, cost: usize) -> bool {
        let cap = if self.limits.shrinks { self.shared.budget.cap(self.limits.bytes) } else { self.limits.bytes };
        let mut dropped = Tally::default();
        let fits = loop {
            let (len, max) = match class {
                Class::Liveness => (lanes.liveness.len(), self.limits.liveness),
                Class::Data => (lanes.data.len(), self.limits.data),
            };
            if len < max && lanes.bytes + cost <= cap {
                break true;
            }
            // A full lane drops its own oldest; full memory takes the oldest data, which is worth least.
            let own_is_full = len >= max;
            let from =
                if class == Class::Liveness && (own_is_full || lanes.data.is_empty()) { Class::Liveness } else { Class::Data };
            let victim = match from {
                Class::Liveness => lanes.liveness.pop_front(),
                Class::Data => lanes.data.pop_of_the_fattest(),
            };
            let Some(victim) = victim else { break false };
            lanes.left(&victim);
            self.shared.budget.give_back(victim.held());
            dropped.add(victim.packet.payload());
        };
        self.count_dropped_oldest(&dropped);
        fits
    }

    /// Takes memory for the packet: it stays a slice of its chunk if it is large or likely to leave at once, else it is copied.
    /// Returns whether it was copied, or `None` if there is no memory.
    fn hold(&self, lanes: &Lanes<C, P>, packet: &mut P) -> Option<bool> {
        let budget = &self.shared.budget;
        if packet.payload().len() > buffers::CHUNK_MAX / 2 {
            return budget.take(Waiting::uncopied_cost(packet)).then_some(false);
        }
        if lanes.uncopied < UNCOPIED_MAX && budget.take_spare(Waiting::uncopied_cost(packet)) {
            return Some(false);
        }
        if !budget.take(Waiting::cost_of(packet)) {
            return None;
        }
        packet.payload_mut().detach();
        Some(true)
    }

    /// Whether the next packets may find no room only because the writer did not have its turn. One that waits for its socket gets no
    /// further by a turn, and must not hold up what the same sender has for others.
    fn fills(&self, lanes: &Lanes<C, P>) -> bool {
        (lanes.data.len() >= self.limits.turn || 4 * lanes.bytes >= 3 * self.limits.bytes)
            && !lanes.paused
            && !lanes.paces
            && !self.blocked.load(Ordering::Relaxed)
    }

    /// Queues `packet`, and then `followers` until one is refused or the lane fills. The verdict is that of the last packet taken;
    /// `NotHere` gives `packet` back if the connection is closed or finishes.
    pub(crate) fn forward_burst(&self, mut packet: P, mut followers: impl ExactSizeIterator<Item = P>) -> Verdict<P> {
        let mut guard = self.lanes.lock();
        let lanes = &mut *guard;
        if lanes.closed || lanes.finishing {
            return Verdict::NotHere(packet);
        }
        let (class, since, mut queued) = (packet.payload().class(), wake::now(), 0);
        let verdict = loop {
            if !self.make_room(lanes, class, Waiting::cost_of(&packet)) {
                break self.refuse(DropReason::QueueTail, &packet);
            }
            let Some(copied) = self.hold(lanes, &mut packet) else { break self.refuse(DropReason::QueueMemory, &packet) };
            lanes.push_back(Waiting { packet, copied, since }, followers.len());
            queued += 1;
            if self.fills(lanes) {
                wake::lane_fills();
                break Verdict::Queued;
            }
            let Some(follower) = followers.next() else { break Verdict::Queued };
            packet = follower;
        };
        self.shared.accounting.queued(queued);
        if queued > 0 && !(class == Class::Data && lanes.paces) {
            self.wake(lanes);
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
    /// Queues the packet; gives it back as `NotHere` if the connection is closed or finishes.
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
