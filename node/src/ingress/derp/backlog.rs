//! Keeps the queue between a sender and this node short (`docs/operations/throughput.md`).
//!
//! DERP runs over TCP, so an upload inside the tunnel sees no loss, and grows until it fills the sender's socket buffer or modem. All
//! the sender's other packets wait behind it. So do its pongs, which lets the node measure that queue, and drop a packet as a router would.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// WireGuard data of about a full MTU. Keystrokes, acknowledgements and audio are smaller.
pub(super) fn is_bulk(payload: &[u8]) -> bool {
    (1_200..=9_000).contains(&payload.len()) && payload.starts_with(&[4, 0, 0, 0])
}

/// A ping needs both this time and this many bulk packets since the last.
const PING_INTERVAL: Duration = Duration::from_millis(50);
const PACKETS_PER_PING: usize = 4;
const PINGS_IN_FLIGHT_MAX: usize = 32;

/// After this time without a pong, everything is measured anew, because the path may have changed.
const FORGET_AFTER: Duration = Duration::from_secs(10);

/// A shorter delay may be a retransmission or a Wi-Fi scan. It must also last for two RTTs.
const STANDING_MIN: Duration = Duration::from_millis(100);

/// The least time that the rest of the tunnel is assumed to need to report a loss to the sender.
const REACTION_MIN: Duration = Duration::from_millis(150);

/// A slow flow needs this many packets in the queue to stay busy after a drop. That may triple the target.
const QUEUED_MIN: u32 = 16;

/// A signal that does not end the delay is followed by one with twice as many drops, which reach more flows. They are so close together
/// that a single flow takes them for one loss.
const DROPS_MAX: u32 = 8;
const DROP_SPACING: u32 = 4;

/// So many signals must end the delay, or keep the RTT below this share of its peak from one signal to the next. Otherwise the flow ignores
/// losses, or other traffic fills the queue. Single samples prove nothing, because a full socket drains in steps.
const ATTEMPTS: u32 = 3;
const RESPONSE: f64 = 0.9;

/// How long nothing is dropped then. It doubles, unless the last pause ended long ago.
const PAUSE_MIN: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(300);
const PAUSE_RESET_AFTER: Duration = Duration::from_secs(30);

/// The state of one sender.
#[derive(Debug)]
pub(super) struct Backlog {
    /// The payload and time of each unanswered ping.
    pings: VecDeque<([u8; 8], Instant)>,
    pinged_at: Option<Instant>,
    /// The moving average of the time between bulk packets.
    packet_gap: Duration,
    packets: usize,
    answered_at: Instant,
    /// The RTT without a queue.
    base: Duration,
    /// When the first of the latest run of late pings was sent.
    late_since: Option<Instant>,
    /// Earlier pings cannot show the effect of the last drop.
    hold_until: Instant,
    /// The signals that have had no effect yet, and the highest RTT since the first.
    attempts: u32,
    peak: Duration,
    /// The highest RTT since the last signal.
    recent_peak: Duration,
    /// The length and end of the last pause.
    pause: Option<(Duration, Instant)>,
    /// The number of drops in the next signal.
    drops: u32,
    /// Counts bursts of bulk packets down to the end of the current signal.
    countdown: u32,
}

impl Backlog {
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            pings: VecDeque::new(),
            pinged_at: None,
            packet_gap: Duration::ZERO,
            // The first ping must not wait for the queue to form.
            packets: PACKETS_PER_PING,
            answered_at: now,
            base: Duration::MAX,
            late_since: None,
            hold_until: now,
            attempts: 0,
            peak: Duration::ZERO,
            recent_peak: Duration::ZERO,
            pause: None,
            drops: 1,
            countdown: 0,
        }
    }

    pub(super) fn is_stale(&self, now: Instant) -> bool {
        now > self.answered_at + FORGET_AFTER
    }

    /// Whether to drop the first packet of the burst that has just arrived.
    pub(super) const fn takes_drop(&mut self) -> bool {
        let drops = self.countdown > 0 && self.countdown.is_multiple_of(DROP_SPACING);
        self.countdown = self.countdown.saturating_sub(1);
        drops
    }

    /// Counts bulk packets. Returns the payload of a ping, if one is due.
    pub(super) fn count(&mut self, packets: usize, now: Instant) -> Option<[u8; 8]> {
        self.packets += packets;
        let elapsed = self.pinged_at.map_or(PING_INTERVAL, |at| now.saturating_duration_since(at));
        if self.packets < PACKETS_PER_PING || elapsed < PING_INTERVAL || self.pings.len() == PINGS_IN_FLIGHT_MAX {
            return None;
        }
        let payload = rand::random();
        self.packet_gap = (self.packet_gap * 7 + elapsed.div_f64(self.packets as f64)) / 8;
        (self.packets, self.pinged_at) = (0, Some(now));
        self.pings.push_back((payload, now));
        Some(payload)
    }

    /// Takes a sample. `target` is the queueing delay to allow.
    pub(super) fn pong(&mut self, payload: [u8; 8], target: Duration, now: Instant) {
        let position = self.pings.iter().position(|(sent, _)| *sent == payload);
        let Some((_, sent_at)) = position.and_then(|position| self.pings.drain(..=position).next_back()) else { return };
        let round_trip = now.saturating_duration_since(sent_at);
        (self.answered_at, self.base, self.recent_peak) = (now, self.base.min(round_trip), self.recent_peak.max(round_trip));
        tracing::trace!(?round_trip, base = ?self.base, attempts = self.attempts, "measured a sender's backlog");
        // A longer path needs a longer queue to stay busy after a drop.
        let is_late = round_trip > self.base + (self.packet_gap * QUEUED_MIN).clamp(target, 3 * target).max(self.base / 2);
        if !is_late {
            (self.late_since, self.attempts, self.drops, self.countdown) = (None, 0, 1, 0);
        } else if sent_at >= self.hold_until
            && sent_at >= *self.late_since.get_or_insert(sent_at) + STANDING_MIN.max(2 * self.base)
        {
            self.signal(round_trip, now);
        }
    }

    fn signal(&mut self, round_trip: Duration, now: Instant) {
        self.late_since = None;
        let recent_peak = std::mem::take(&mut self.recent_peak);
        if self.attempts == 0 || recent_peak < self.peak.mul_f64(RESPONSE) {
            (self.attempts, self.peak) = (0, round_trip);
        } else {
            self.peak = self.peak.max(recent_peak);
        }
        if self.attempts == ATTEMPTS {
            let last = self.pause.filter(|(_, end)| now < *end + PAUSE_RESET_AFTER);
            let pause = last.map_or(PAUSE_MIN, |(pause, _)| PAUSE_MAX.min(2 * pause));
            (self.attempts, self.drops, self.hold_until, self.pause) = (0, 1, now + pause, Some((pause, now + pause)));
            return;
        }
        // The sender slows down over one RTT, after it has learned of the loss.
        self.hold_until = now + REACTION_MIN.max(2 * self.base) + round_trip;
        (self.attempts, self.countdown, self.drops) =
            (self.attempts + 1, self.drops * DROP_SPACING, DROPS_MAX.min(2 * self.drops));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends a bulk packet every millisecond for a minute, at a base RTT of 50 ms. `queue` gives the delay at a time, after the drops so
    /// far. Returns the times of the drops.
    fn drops(queue: impl Fn(u64, &[u64]) -> u64) -> Vec<u64> {
        let start = Instant::now();
        let (mut backlog, mut pongs, mut drops) = (Backlog::new(start), VecDeque::new(), Vec::new());
        for ms in 0..60_000 {
            let now = start + Duration::from_millis(ms);
            while let Some((payload, _)) = pongs.pop_front_if(|(_, due)| *due <= ms) {
                backlog.pong(payload, Duration::from_millis(30), now);
            }
            drops.extend(backlog.takes_drop().then_some(ms));
            pongs.extend(backlog.count(1, now).map(|payload| (payload, ms + 50 + queue(ms, &drops))));
        }
        drops
    }

    #[test]
    fn a_short_queue_or_a_stall_costs_no_packet() {
        assert_eq!(drops(|ms, _| ms.min(30)), [0; 0]);
        assert_eq!(drops(|ms, _| 120_u64.saturating_sub((ms + 500) % 1_000)), [0; 0]);
    }

    #[test]
    fn a_flow_that_responds_loses_one_packet_each_time_its_queue_has_grown() {
        let drops = drops(|ms, drops| (ms - drops.iter().rfind(|at| **at + 200 < ms).unwrap_or(&0)) / 100);
        assert!(drops.len() > 15 && drops.windows(2).all(|pair| (3_000..3_500).contains(&(pair[1] - pair[0]))), "{drops:?}");
    }

    #[test]
    fn drops_stop_if_they_do_not_help() {
        // A constant queue, and a socket that drains in steps.
        for drops in [drops(|ms, _| ms.min(200)), drops(|ms, _| ms.min(400 - ms % 170))] {
            assert!(drops.len() == 4 * 7 && drops[21] - drops[20] > 20_000, "{drops:?}");
        }
    }

    #[test]
    fn only_large_wireguard_data_is_bulk() {
        let packet = |start: &[u8], len| [start, &vec![0; len - start.len()]].concat();
        assert!(is_bulk(&packet(&[4], 1_312)));
        for other in [packet(&[4], 1_184), packet(&[1], 1_348), packet("TS💬".as_bytes(), 1_400), packet(&[4], 65_536)] {
            assert!(!is_bulk(&other));
        }
    }
}
