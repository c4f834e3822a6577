//! Packet accounting. When no packet is in motion, accepted = delivered + dropped + queued.
//!
//! The counters are sharded by thread, so that cores share no cache line on the packet path.

use std::num::NonZeroU16;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use causeway_proto::packet::Payload;

use super::DropReason;
use super::spans::{Outcome, PacketSpans};

/// The kinds of packet that dashboards for Tailscale's `derper` distinguish.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum PacketKind {
    /// Disco, Tailscale's protocol for path discovery.
    Disco,
    /// Everything else.
    Other,
}

impl PacketKind {
    /// Every kind, in the order of their metric labels.
    pub(crate) const ALL: [Self; 2] = [Self::Disco, Self::Other];

    /// The kind of a payload.
    #[must_use]
    pub(crate) const fn of(payload: &Payload) -> Self {
        if payload.is_disco() { Self::Disco } else { Self::Other }
    }

    /// The metric label.
    #[must_use]
    pub(crate) const fn label(self) -> &'static str {
        match self {
            Self::Disco => "disco",
            Self::Other => "other",
        }
    }
}

/// Packet and byte counts by [`PacketKind`], to be added to the accounting at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Tally {
    packets: [u64; PacketKind::ALL.len()],
    bytes: [u64; PacketKind::ALL.len()],
}

impl Tally {
    /// One packet.
    #[must_use]
    pub fn of(payload: &Payload) -> Self {
        let mut tally = Self::default();
        tally.add(payload);
        tally
    }

    /// Adds a packet.
    pub fn add(&mut self, payload: &Payload) {
        let kind = PacketKind::of(payload) as usize;
        self.packets[kind] += 1;
        self.bytes[kind] += payload.len() as u64;
    }

    /// Packets and payload bytes.
    pub(crate) const fn of_kind(&self, kind: PacketKind) -> (u64, u64) {
        (self.packets[kind as usize], self.bytes[kind as usize])
    }

    /// Packets of all kinds.
    #[must_use]
    pub const fn packets(&self) -> u64 {
        self.packets[0] + self.packets[1]
    }

    /// Payload bytes of all kinds.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.bytes[0] + self.bytes[1]
    }
}

/// Queued packets that leave the node together, written or dropped.
#[derive(Debug, Default)]
pub(crate) struct Leaving {
    tally: Tally,
    /// The span slots of those packets that are sampled for tracing.
    span_slots: Vec<NonZeroU16>,
}

impl Leaving {
    pub(crate) fn of(payload: &Payload) -> Self {
        let mut leaving = Self::default();
        leaving.add(payload);
        leaving
    }

    pub(crate) fn add(&mut self, payload: &Payload) {
        self.tally.add(payload);
        if let Some(slot) = payload.span_slot() {
            self.span_slots.push(slot);
        }
    }

    pub(crate) const fn packets(&self) -> u64 {
        self.tally.packets()
    }
}

/// The kind of peer that a packet comes from or goes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Neighbour {
    /// A client connected here.
    Client,
    /// Another node of the fleet, over a mesh link.
    Node,
    /// An upstream derper.
    Derper,
}

impl Neighbour {
    /// All of them, in the order of their metric labels.
    pub const ALL: [Self; 3] = [Self::Client, Self::Node, Self::Derper];

    /// The metric label.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Node => "link",
            Self::Derper => "stock_mesh",
        }
    }
}

/// The number of counter shards, enough that few threads share one.
const SHARDS: usize = 16;

/// The weight of a new sample in the moving average of the queueing delay, as in Tailscale's `derper`.
const QUEUE_WEIGHT: f64 = 0.1;

/// Upper bounds of [`PacketTotals::writes`], in frames.
pub(crate) const WRITE_BOUNDS: [u64; 16] = [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 15, 20, 25, 50, 100];

#[derive(Debug, Default)]
struct DroppedCounts {
    packets: [AtomicU64; PacketKind::ALL.len()],
    bytes: [AtomicU64; PacketKind::ALL.len()],
}

#[derive(Debug, Default)]
#[repr(align(128))]
struct Shard {
    accepted: [AtomicU64; Neighbour::ALL.len()],
    accepted_bytes: [AtomicU64; Neighbour::ALL.len()],
    accepted_disco: [AtomicU64; Neighbour::ALL.len()],
    delivered: [AtomicU64; Neighbour::ALL.len()],
    delivered_bytes: [AtomicU64; Neighbour::ALL.len()],
    dropped: [DroppedCounts; DropReason::ALL.len()],
    writes: [AtomicU64; WRITE_BOUNDS.len() + 1],
    written_frames: AtomicU64,
    /// The bits of an `f64` moving average in milliseconds, or 0 before the first sample.
    queue_ms: AtomicU64,
    /// Pushes minus pops on this shard. Only the sum over all shards is meaningful.
    queued: AtomicI64,
}

/// Counts every packet once when it is received, and once when it is delivered or dropped. The second count also ends its tracing
/// span.
#[derive(Debug, Default)]
pub struct Accounting {
    shards: [Shard; SHARDS],
    spans: PacketSpans,
}

/// A snapshot of the packet accounting.
#[derive(Clone, Debug, PartialEq, Default)]
pub struct PacketTotals {
    /// Packets by the [`Neighbour`] they came from.
    pub accepted: [u64; Neighbour::ALL.len()],
    /// Payload bytes by the [`Neighbour`] they came from.
    pub accepted_bytes: [u64; Neighbour::ALL.len()],
    /// Disco packets by the [`Neighbour`] they came from.
    pub accepted_disco: [u64; Neighbour::ALL.len()],
    /// Packets by the [`Neighbour`] they went to.
    pub delivered: [u64; Neighbour::ALL.len()],
    /// Payload bytes by the [`Neighbour`] they went to.
    pub delivered_bytes: [u64; Neighbour::ALL.len()],
    /// By [`DropReason`], in the order of [`DropReason::ALL`].
    pub dropped: [Tally; DropReason::ALL.len()],
    /// A histogram of frames per write to clients and nodes, with a bucket for each of [`WRITE_BOUNDS`] and one for the rest.
    pub writes: [u64; WRITE_BOUNDS.len() + 1],
    /// The total number of frames in those writes.
    pub written_frames: u64,
    /// The moving average of the queueing delay, in milliseconds.
    pub queue_ms: f64,
    /// Packets waiting in queues or being written.
    pub queued: i64,
}

impl PacketTotals {
    /// Packets that are accepted but neither delivered, dropped nor queued. Zero when no packet is in motion.
    #[cfg(any(test, feature = "testing"))]
    #[must_use]
    pub fn imbalance(&self) -> i128 {
        let sum = |counts: &[u64]| counts.iter().map(|count| i128::from(*count)).sum::<i128>();
        let dropped: i128 = self.drops().map(|(_, dropped)| i128::from(dropped.packets())).sum();
        sum(&self.accepted) - sum(&self.delivered) - dropped - i128::from(self.queued)
    }

    /// Packets dropped for `reason`.
    #[cfg(test)]
    pub(crate) const fn dropped_for(&self, reason: DropReason) -> u64 {
        self.dropped[reason as usize].packets()
    }

    /// Packets and payload bytes of one kind dropped for `reason`.
    #[cfg(test)]
    pub(crate) const fn dropped_of(&self, reason: DropReason, kind: PacketKind) -> (u64, u64) {
        self.dropped[reason as usize].of_kind(kind)
    }

    /// All drops, by the metric label of their reason.
    pub(crate) fn drops(&self) -> impl Iterator<Item = (&'static str, Tally)> {
        DropReason::ALL.into_iter().map(DropReason::label).zip(self.dropped)
    }
}

static NEXT_SHARD: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static SHARD: usize = NEXT_SHARD.fetch_add(1, Ordering::Relaxed) % SHARDS;
}

impl Accounting {
    fn shard(&self) -> &Shard {
        &self.shards[SHARD.with(|shard| *shard)]
    }

    pub(crate) const fn spans(&self) -> &PacketSpans {
        &self.spans
    }

    fn end_spans(&self, slots: impl IntoIterator<Item = NonZeroU16>, outcome: Outcome) {
        slots.into_iter().for_each(|slot| self.spans.end(slot, outcome));
    }

    /// Counts a received packet.
    pub fn accepted(&self, from: Neighbour, payload: &Payload) {
        self.accepted_many(from, 1, payload.len());
        if payload.is_disco() {
            self.shard().accepted_disco[from as usize].fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Counts received packets of equal length that are not disco.
    pub(crate) fn accepted_many(&self, from: Neighbour, packets: usize, payload_len: usize) {
        let shard = self.shard();
        shard.accepted[from as usize].fetch_add(packets as u64, Ordering::Relaxed);
        shard.accepted_bytes[from as usize].fetch_add((packets * payload_len) as u64, Ordering::Relaxed);
    }

    /// Counts queued packets that have been written.
    pub fn delivered(&self, to: Neighbour, packets: u64, payload_bytes: u64) {
        let shard = self.shard();
        shard.delivered[to as usize].fetch_add(packets, Ordering::Relaxed);
        shard.delivered_bytes[to as usize].fetch_add(payload_bytes, Ordering::Relaxed);
        shard.queued.fetch_sub(packets.cast_signed(), Ordering::Relaxed);
    }

    /// As [`Self::delivered`], and ends the packets' spans.
    pub(crate) fn delivered_from_queue(&self, to: Neighbour, written: Leaving) {
        self.delivered(to, written.tally.packets(), written.tally.bytes());
        self.end_spans(written.span_slots, Outcome::Written(to));
    }

    /// Counts a probe's packet as delivered to a client. Its bytes are omitted to spare the egress budget.
    pub(crate) fn delivered_probe(&self, payload: &Payload) {
        self.queued(1);
        self.delivered(Neighbour::Client, 1, 0);
        self.end_spans(payload.span_slot(), Outcome::Written(Neighbour::Client));
    }

    /// Counts a dropped packet that was not queued.
    pub(crate) fn dropped(&self, reason: DropReason, payload: &Payload) {
        self.shard().dropped[reason as usize].count(&Tally::of(payload));
        self.end_spans(payload.span_slot(), Outcome::Dropped(reason.label()));
    }

    /// Counts dropped packets that were queued.
    pub(crate) fn dropped_from_queue(&self, reason: DropReason, dropped: Leaving) {
        let shard = self.shard();
        shard.dropped[reason as usize].count(&dropped.tally);
        shard.queued.fetch_sub(dropped.packets().cast_signed(), Ordering::Relaxed);
        self.end_spans(dropped.span_slots, Outcome::Dropped(reason.label()));
    }

    /// Adds a sample to the average queueing delay.
    pub(crate) fn waited(&self, time: Duration) {
        let average = &self.shard().queue_ms;
        let before = f64::from_bits(average.load(Ordering::Relaxed));
        let new = before + QUEUE_WEIGHT * (time.as_secs_f64() * 1_000.0 - before);
        // A race between two threads of a shard may lose a sample, which is harmless for an average.
        average.store(new.to_bits(), Ordering::Relaxed);
    }

    /// Counts a write with this number of frames.
    pub(crate) fn written(&self, frames: usize) {
        let frames = frames as u64;
        let shard = self.shard();
        shard.writes[WRITE_BOUNDS.partition_point(|bound| *bound < frames)].fetch_add(1, Ordering::Relaxed);
        shard.written_frames.fetch_add(frames, Ordering::Relaxed);
    }

    /// Counts packets that were put into a queue.
    pub(crate) fn queued(&self, packets: u64) {
        self.shard().queued.fetch_add(packets.cast_signed(), Ordering::Relaxed);
    }

    /// Counts packets that were removed from a queue for rerouting.
    pub(crate) fn taken_back(&self, packets: u64) {
        self.shard().queued.fetch_sub(packets.cast_signed(), Ordering::Relaxed);
    }

    /// Sums all shards. Exact only while no packet moves.
    #[must_use]
    pub fn totals(&self) -> PacketTotals {
        let (mut totals, mut measured) = (PacketTotals::default(), 0.0);
        for shard in &self.shards {
            add(&mut totals.accepted, &shard.accepted);
            add(&mut totals.accepted_bytes, &shard.accepted_bytes);
            add(&mut totals.accepted_disco, &shard.accepted_disco);
            add(&mut totals.delivered, &shard.delivered);
            add(&mut totals.delivered_bytes, &shard.delivered_bytes);
            for (sums, counts) in totals.dropped.iter_mut().zip(&shard.dropped) {
                add(&mut sums.packets, &counts.packets);
                add(&mut sums.bytes, &counts.bytes);
            }
            add(&mut totals.writes, &shard.writes);
            totals.written_frames += shard.written_frames.load(Ordering::Relaxed);
            totals.queued += shard.queued.load(Ordering::Relaxed);
            let queue_ms = f64::from_bits(shard.queue_ms.load(Ordering::Relaxed));
            if queue_ms > 0.0 {
                measured += 1.0;
                // The mean of the shards' averages so far.
                totals.queue_ms += (queue_ms - totals.queue_ms) / measured;
            }
        }
        totals
    }
}

impl DroppedCounts {
    fn count(&self, dropped: &Tally) {
        for kind in PacketKind::ALL.map(|kind| kind as usize) {
            if dropped.packets[kind] > 0 {
                self.packets[kind].fetch_add(dropped.packets[kind], Ordering::Relaxed);
                self.bytes[kind].fetch_add(dropped.bytes[kind], Ordering::Relaxed);
            }
        }
    }
}

fn add(sums: &mut [u64], counters: &[AtomicU64]) {
    for (sum, counter) in sums.iter_mut().zip(counters) {
        *sum += counter.load(Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use causeway_proto::packet::DISCO_MAGIC;

    use super::*;

    #[test]
    fn the_books_balance_over_threads() {
        let (accounting, payload) = (Accounting::default(), Payload::new(Bytes::from_static(&[0; 10])));
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for _ in 0..1_000 {
                        accounting.accepted(Neighbour::Client, &payload);
                        accounting.queued(1);
                    }
                });
            }
        });
        assert_eq!(accounting.totals().queued, 4_000);
        accounting.delivered(Neighbour::Node, 3_000, 30_000);
        let mut dropped = Leaving::default();
        (0..1_000).for_each(|_| dropped.add(&payload));
        accounting.dropped_from_queue(DropReason::QueueHead, dropped);
        let totals = accounting.totals();
        assert_eq!((totals.imbalance(), totals.queued), (0, 0));
        assert_eq!(totals.dropped_for(DropReason::QueueHead), 1_000);
        assert_eq!(totals.delivered_bytes[Neighbour::Node as usize], 30_000);
    }

    #[test]
    fn drops_are_told_apart_by_kind_and_writes_by_frames() {
        let accounting = Accounting::default();
        let disco = Payload::new([&DISCO_MAGIC[..], &[0; 60]].concat().into());
        accounting.accepted(Neighbour::Client, &disco);
        accounting.dropped(DropReason::UnknownDest, &disco);
        accounting.dropped(DropReason::UnknownDest, &Payload::new(Bytes::from_static(b"other")));
        for frames in [1, 11, 15, 101] {
            accounting.written(frames);
        }
        let totals = accounting.totals();
        assert_eq!(totals.accepted_disco, [1, 0, 0]);
        assert_eq!(totals.dropped_of(DropReason::UnknownDest, PacketKind::Disco), (1, 66));
        assert_eq!(totals.dropped_of(DropReason::UnknownDest, PacketKind::Other), (1, 5));
        assert_eq!((totals.writes[1], totals.writes[11], totals.writes[16], totals.written_frames), (1, 2, 1, 128));
    }

    #[test]
    fn the_time_in_queues_is_a_moving_average() {
        let accounting = Accounting::default();
        assert_eq!(accounting.totals().queue_ms, 0.0);
        (0..200).for_each(|_| accounting.waited(Duration::from_millis(5)));
        assert!((accounting.totals().queue_ms - 5.0).abs() < 0.01);
        accounting.waited(Duration::from_millis(15));
        assert!((accounting.totals().queue_ms - 6.0).abs() < 0.01, "a tenth of the new one");
    }

    #[test]
    fn labels_and_indices_follow_the_lists() {
        for (index, reason) in DropReason::ALL.into_iter().enumerate() {
            assert_eq!(reason as usize, index, "{}", reason.label());
        }
    }
}
