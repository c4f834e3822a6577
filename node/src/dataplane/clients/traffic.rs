//! Per-connection traffic counters, and an estimate of the number of distinct senders.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use causeway_proto::key::NodePublic;
use parking_lot::Mutex;
use tokio::sync::broadcast;

use crate::dataplane::forward::DropCounts;

/// Pongs that a subscriber may lag behind.
const PONGS_QUEUED_MAX: usize = 32;

/// The counters of one connection. Its reader and writer tasks each update their own.
#[derive(Debug, Default)]
pub struct Traffic {
    received: AtomicU64,
    sent: AtomicU64,
    senders: OnceLock<Box<SenderEstimate>>,
    pub(crate) packets_received: PacketCount,
    pub(crate) packets_sent: PacketCount,
    /// Packets from the client that this node dropped.
    pub(crate) drops: DropCounts,
    /// The RTT in microseconds, or 0 if it has not been read yet.
    round_trip_us: AtomicU32,
    /// The end of the latest pause for the rate limit of the connection or of its key.
    paused_until: Mutex<Option<Instant>>,
    /// Allocated when an operator first measures the connection.
    pongs: OnceLock<broadcast::Sender<([u8; 8], Instant)>>,
}

/// Packets in one direction, and the bytes of their payloads.
#[derive(Debug, Default)]
pub(crate) struct PacketCount {
    packets: AtomicU64,
    bytes: AtomicU64,
}

impl PacketCount {
    pub(crate) fn packets(&self) -> u64 {
        self.packets.load(Ordering::Relaxed)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Counts packets of one length. Only one task may call this.
    pub(crate) fn add(&self, packets: usize, payload_len: usize) {
        self.packets.store(self.packets() + packets as u64, Ordering::Relaxed);
        self.bytes.store(self.bytes() + (packets * payload_len) as u64, Ordering::Relaxed);
    }
}

impl Traffic {
    /// Bytes of frames that came from the client.
    #[must_use]
    pub fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// Bytes of frames written to the client.
    #[must_use]
    pub fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    /// The approximate number of distinct keys that have sent packets to the client.
    #[must_use]
    pub(crate) fn unique_senders(&self) -> u64 {
        self.senders.get().map_or(0, |senders| senders.estimate())
    }

    /// TCP's smoothed RTT, as last read.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        Some(Duration::from_micros(self.round_trip_us.load(Ordering::Relaxed).into())).filter(|time| !time.is_zero())
    }

    pub(crate) fn set_round_trip(&self, round_trip: Duration) {
        self.round_trip_us.store(u32::try_from(round_trip.as_micros()).unwrap_or(u32::MAX), Ordering::Relaxed);
    }

    pub(super) fn note_pause(&self, until: Instant) {
        *self.paused_until.lock() = Some(until);
    }

    /// Whether its own rate limit has paused the connection at any time after `since`.
    pub(crate) fn has_paused(&self, since: Instant) -> bool {
        *self.paused_until.lock() > Some(since)
    }

    /// The payload and arrival time of each further pong.
    pub(crate) fn subscribe_to_pongs(&self) -> broadcast::Receiver<([u8; 8], Instant)> {
        self.pongs.get_or_init(|| broadcast::Sender::new(PONGS_QUEUED_MAX)).subscribe()
    }

    pub(crate) fn note_pong(&self, data: [u8; 8], now: Instant) {
        if let Some(pongs) = self.pongs.get() {
            let _unobserved = pongs.send((data, now));
        }
    }

    /// Counts received bytes. Only the connection's reader may call this.
    pub(crate) fn note_received(&self, bytes: usize) {
        self.received.store(self.received() + bytes as u64, Ordering::Relaxed);
    }

    /// Counts written bytes. Only the connection's writer may call this.
    pub(crate) fn note_sent(&self, bytes: usize) {
        self.sent.store(self.sent() + bytes as u64, Ordering::Relaxed);
    }

    /// Adds `source` to the estimate of distinct senders. Only the connection's writer may call this.
    pub(crate) fn note_sender(&self, source: &NodePublic) {
        self.senders.get_or_init(Box::default).add(source);
    }
}

/// HyperLogLog registers: 512 bytes per connection that has received a packet, for an error of about 5 %.
const REGISTERS: usize = 512;
const INDEX_BITS: u32 = REGISTERS.trailing_zeros();

/// Estimates the number of distinct keys without storing them: HyperLogLog (Flajolet et al., 2007).
#[derive(Debug)]
struct SenderEstimate {
    registers: [AtomicU8; REGISTERS],
}

impl Default for SenderEstimate {
    fn default() -> Self {
        Self { registers: [const { AtomicU8::new(0) }; REGISTERS] }
    }
}

impl SenderEstimate {
    fn add(&self, key: &NodePublic) {
        let mut hasher = DefaultHasher::new();
        key.as_bytes().hash(&mut hasher);
        let hash = hasher.finish();
        let register = &self.registers[(hash >> (u64::BITS - INDEX_BITS)) as usize];
        // The bit set below the index bounds the count of leading zeros.
        let rank = ((hash << INDEX_BITS) | (1 << (INDEX_BITS - 1))).leading_zeros() + 1;
        register.fetch_max(u8::try_from(rank).unwrap_or(u8::MAX), Ordering::Relaxed);
    }

    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "an estimate far below 2^53, never negative")]
    fn estimate(&self) -> u64 {
        let ranks = self.registers.iter().map(|register| register.load(Ordering::Relaxed));
        let registers = REGISTERS as f64;
        let sum: f64 = ranks.clone().map(|rank| 0.5f64.powi(i32::from(rank))).sum();
        let raw = 0.7213 / (1.0 + 1.079 / registers) * registers * registers / sum;
        let untouched = ranks.filter(|rank| *rank == 0).count();
        // For small counts, linear counting of the empty registers is more accurate.
        let small = raw <= 2.5 * registers && untouched > 0;
        let estimate = if small { registers * (registers / untouched as f64).ln() } else { raw };
        estimate.round() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(n: u64) -> NodePublic {
        let mut bytes = [0; 32];
        bytes[..8].copy_from_slice(&n.to_be_bytes());
        NodePublic::from_bytes(bytes)
    }

    #[test]
    fn senders_are_estimated_within_a_few_percent_and_repeats_change_nothing() {
        for count in [1, 10, 100, 1_000, 10_000, 100_000] {
            let traffic = Traffic::default();
            assert_eq!(traffic.unique_senders(), 0);
            for n in (0..count).chain(0..count) {
                traffic.note_sender(&key(n));
            }
            let estimate = traffic.unique_senders();
            let error = (estimate as f64 - count as f64).abs() / count as f64;
            // Three standard errors; few keys are exact.
            assert!(error < 0.14 && (count > 10 || estimate == count), "{count}: {estimate}");
        }
    }

    #[test]
    fn bytes_add_up() {
        let traffic = Traffic::default();
        traffic.note_received(37);
        traffic.note_sent(5);
        traffic.note_sent(6);
        assert_eq!((traffic.received(), traffic.sent()), (37, 11));
    }
}
