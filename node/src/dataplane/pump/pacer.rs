//! Spreads the acknowledgements that a client receives (see `docs/operations/throughput.md`).
//!
//! A transfer inside a tunnel sends data as its acknowledgements (ACKs) arrive. If they arrive together, it sends a burst, which
//! overflows the 32-packet send queue of an upstream client. So ACKs are held, as if their path were a link slightly faster than
//! their traffic, and all other packets pass them. Encryption leaves only size and timing to recognise an ACK by.
//!
//! Rates are in ACKs per second.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Nearer clients are not paced. A burst is spread over half the RTT, which takes at least two ticks of the timer.
pub(super) const RTT_MIN: Duration = Duration::from_millis(4);

/// The longest ACK as a WireGuard packet: TCP over IPv6 with timestamps and three SACK blocks.
const ACK_LEN_MAX: usize = 144;

/// The ACKs of a connection grow by one SACK block at a time, which is less than this. A ping or a keystroke is longer by more.
const GROWTH_MAX: usize = 32;

/// Small packets form a run if they have one sender and shorter gaps than this. The first `AT_ONCE` of a run are never held.
const RUN_GAP: Duration = Duration::from_millis(4);
const AT_ONCE: f64 = 2.0;

/// No packet is held longer, apart from the timer's granularity of up to 2 ms.
const HOLD_MAX: Duration = Duration::from_millis(23);

/// No more packets are held. It bounds their memory, and the search for a sender's last one.
const HELD_MAX: usize = 256;

const RATE_MIN: f64 = 333.0;

/// The ratio of the pacing rate to sustained traffic. With more, a window stays a burst, and a shorter scheduling stall of the
/// client overflows its queue.
const HEADROOM: f64 = 1.1;

/// The arrival rate is averaged over four RTTs, which is two of a transfer between two clients, within these bounds in seconds.
const MEMORY_ROUND_TRIPS: f64 = 4.0;
const MEMORY_MIN: f64 = 0.04;
const MEMORY_MAX: f64 = 0.4;

/// The trend is the ratio of that average to one that is this many times as long.
const TREND_MEMORY_FACTOR: f64 = 4.0;

/// The pacing rate follows the trend up to this rate, which is about 65 Mbit/s of data. A sender that paces itself, as with QUIC,
/// would otherwise take the hold for a full queue, and leave its slow start early. Faster CUBIC senders are better off if they do.
const TREND_RATE_MAX: f64 = 3_200.0;

/// Credit accumulates for at most one interval of a punctual writer, in seconds, because catching up would cause a burst.
const CREDIT_INTERVAL: f64 = 0.001_25;

/// What the pacer sees of a packet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrival {
    pub(super) flow: u64,
    pub(super) len: usize,
    pub(super) at: Instant,
}

/// Whether a WireGuard packet of `len` bytes may be an ACK.
pub(super) const fn is_small(len: usize) -> bool {
    len <= ACK_LEN_MAX
}

/// Holds the ACKs for one client, in the order of their arrival.
#[derive(Debug)]
pub(super) struct Pacer<T> {
    held: VecDeque<(Arrival, T)>,
    /// The last small packet, and how many came before it in its run.
    last: Option<(Arrival, f64)>,
    /// The small packets since the last update, and those of them that were not held.
    arrived: f64,
    passed: f64,
    /// The moving average of arriving ACKs, and the longer one for the trend.
    arrival_rate: f64,
    past_rate: f64,
    /// The peak of held ACKs since none was held.
    burst: f64,
    /// ACKs that may leave now.
    free: f64,
    updated_at: Option<Instant>,
}

impl<T> Default for Pacer<T> {
    fn default() -> Self {
        Self {
            held: VecDeque::new(),
            last: None,
            arrived: 0.0,
            passed: 0.0,
            arrival_rate: 0.0,
            past_rate: 0.0,
            burst: 0.0,
            free: 0.0,
            updated_at: None,
        }
    }
}

impl<T> Pacer<T> {
    pub(super) fn len(&self) -> usize {
        self.held.len()
    }

    /// Holds a [small](is_small) packet if it looks like an ACK of a transfer. Returns a packet to send now: this one if it is not
    /// held, or the oldest if too many are.
    pub(super) fn offer(&mut self, arrival: Arrival, packet: T) -> Option<T> {
        let last = self.last.filter(|(last, _)| last.flow == arrival.flow && arrival.at < last.at + RUN_GAP);
        let (_, in_run) = *self.last.insert((arrival, last.map_or(0.0, |(_, in_run)| in_run + 1.0)));
        let is_ack = match self.held.iter().rfind(|(held, _)| held.flow == arrival.flow) {
            Some((previous, _)) => arrival.len < previous.len + GROWTH_MAX,
            None => in_run >= AT_ONCE,
        };
        self.arrived += 1.0;
        if !is_ack {
            self.passed += 1.0;
            return Some(packet);
        }
        let oldest = if self.held.len() == HELD_MAX { self.take() } else { None };
        self.held.push_back((arrival, packet));
        oldest
    }

    /// How many of the held packets are due. The caller must [`take`](Self::take) them.
    pub(super) fn due(&mut self, round_trip: Duration, now: Instant) -> usize {
        let elapsed = self.updated_at.replace(now).map_or(f64::INFINITY, |at| now.saturating_duration_since(at).as_secs_f64());
        let memory = (round_trip.as_secs_f64() * MEMORY_ROUND_TRIPS).clamp(MEMORY_MIN, MEMORY_MAX);
        let arrived = std::mem::take(&mut self.arrived);
        let average = |rate: f64, memory: f64| rate * (-elapsed / memory).exp() + arrived / memory;
        self.arrival_rate = average(self.arrival_rate, memory);
        self.past_rate = average(self.past_rate, memory * TREND_MEMORY_FACTOR);
        let sustained = self.arrival_rate * HEADROOM;
        let expected = (sustained * self.arrival_rate / self.past_rate.max(1.0)).min(TREND_RATE_MAX);
        self.burst = self.burst.max(self.held.len() as f64);
        let spread = (round_trip / 2).min(HOLD_MAX).as_secs_f64();
        let rate = (self.burst / spread).max(sustained).max(expected).max(RATE_MIN);
        self.free = (self.free + rate * elapsed).min(AT_ONCE.max(rate * CREDIT_INTERVAL)) - std::mem::take(&mut self.passed);
        let is_due = |(index, (held, _)): &(usize, &(Arrival, T))| (*index as f64) < self.free || held.at + HOLD_MAX <= now;
        let due = self.held.iter().enumerate().take_while(is_due).count();
        self.free = (self.free - due as f64).max(-1.0);
        due
    }

    /// Removes the oldest packet.
    pub(super) fn take(&mut self) -> Option<T> {
        let (_, packet) = self.held.pop_front()?;
        if self.held.is_empty() {
            (self.held, self.burst) = (VecDeque::new(), 0.0);
        }
        Some(packet)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A packet's millisecond of arrival, flow and length.
    type Packet = (u64, u64, usize);

    /// The index and the delay in milliseconds of each packet, in the order in which they leave. The writer polls every millisecond.
    fn departures(packets: &[Packet], round_trip_ms: u64) -> Vec<(usize, u64)> {
        let (mut pacer, start, mut left) = (Pacer::default(), Instant::now(), Vec::new());
        let mut arrivals = packets.iter().enumerate().peekable();
        for ms in 0.. {
            let (at, mut leaving) = (start + Duration::from_millis(ms), Vec::new());
            while let Some((index, &(_, flow, len))) = arrivals.next_if(|(_, packet)| packet.0 == ms) {
                leaving.extend(pacer.offer(Arrival { flow, len, at }, index));
            }
            let due = pacer.due(Duration::from_millis(round_trip_ms), at);
            leaving.extend(std::iter::from_fn(|| pacer.take()).take(due));
            left.extend(leaving.into_iter().map(|index| (index, ms - packets[index].0)));
            if left.len() == packets.len() {
                break;
            }
        }
        left
    }

    fn longest_delay(packets: &[Packet], round_trip_ms: u64) -> Option<u64> {
        departures(packets, round_trip_ms).into_iter().map(|(_, delay)| delay).max()
    }

    #[test]
    fn a_burst_is_spread_over_half_the_rtt() {
        for (round_trip_ms, spread_ms) in [(10, 5), (20, 10), (50, 23), (200, 23)] {
            let left = departures(&[(0, 1, 96); 60], round_trip_ms);
            let longest = left.last().map_or(0, |(_, delay)| *delay);
            assert!((spread_ms - 2..=spread_ms + 1).contains(&longest), "{longest} ms at {round_trip_ms} ms");
            let writes = Vec::from_iter(left.chunk_by(|one, other| one.1 == other.1).map(|at_once| at_once.len() as u64));
            assert!(writes.iter().all(|len| *len <= 2 * 60 / spread_ms), "{writes:?} at {round_trip_ms} ms");
        }
    }

    #[test]
    fn sparse_packets_are_never_delayed() {
        // Fifty calls with two packets every 20 ms, beside the ACKs of a transfer.
        let calls = |ms| (2..52).flat_map(move |flow| [(ms, flow, 96); 2]);
        let packets =
            Vec::from_iter((0..50).flat_map(|round| [(20 * round, 1, 96); 40].into_iter().chain(calls(20 * round + 1))));
        let (acks, others): (Vec<_>, Vec<_>) =
            departures(&packets, 50).into_iter().partition(|(index, _)| packets[*index].1 == 1);
        assert!(acks.iter().any(|(_, delay)| *delay > 10) && others.iter().all(|(_, delay)| *delay == 0));
    }

    #[test]
    fn a_ping_passes_the_acks_of_its_sender_but_an_ack_with_a_sack_block_does_not() {
        for (ack, longer, passes) in [(96, 112, false), (96, 128, true), (112, 128, false), (112, 144, true)] {
            let packets = [&[(0, 1, ack); 40][..], &[(1, 1, longer)]].concat();
            assert_eq!(departures(&packets, 50).contains(&(40, 0)), passes, "{longer} after {ack}");
        }
    }

    #[test]
    fn steady_acks_are_not_delayed() {
        for (each_ms, round_trip_ms) in [(1, 10), (4, 50), (20, 50), (100, 200)] {
            let packets = Vec::from_iter((0..3_000).flat_map(|ms| vec![(ms, 1, 96); each_ms]));
            let left = departures(&packets, round_trip_ms);
            assert!(left.iter().rev().take(500 * each_ms).all(|(_, delay)| *delay == 0), "{each_ms} at {round_trip_ms} ms");
        }
    }

    #[test]
    fn the_slow_start_of_a_sender_that_paces_itself_sees_no_queue() {
        for round_trip_ms in [20u32, 50, 100] {
            // The ACKs double in each RTT between the two clients, up to 2,500 a second.
            let round_ms = f64::from(2 * round_trip_ms);
            let acked = |ms: u32| (16.0 * (f64::from(ms) / round_ms).exp2()) as usize;
            let growing = (0..).take_while(|ms| acked(ms + 10) - acked(*ms) < 25);
            let packets = Vec::from_iter(growing.flat_map(|ms| vec![(ms.into(), 1, 96); acked(ms + 1) - acked(ms)]));
            // HyStart (RFC 9406) tolerates an eighth of that RTT, and at most 16 ms.
            let longest = longest_delay(&packets, round_trip_ms.into());
            assert!(longest < Some((round_trip_ms / 4).min(16).into()), "{longest:?} ms at {round_trip_ms} ms");
        }
    }

    proptest! {
        #[test]
        fn acks_keep_their_order_and_a_flood_waits_at_most_25_ms(
            bursts in prop::collection::vec((0..30u64, 0..3u64, 96..=112usize, 1..400usize), 1..30),
            round_trip_ms in 0..300u64,
        ) {
            let (mut packets, mut ms) = (Vec::new(), 0);
            for (gap, flow, len, count) in bursts {
                ms += gap;
                packets.extend(vec![(ms, flow, len); count]);
            }
            prop_assert!(longest_delay(&packets, round_trip_ms) <= Some(23));
            let left = departures(&packets, round_trip_ms);
            for flow in 0..3 {
                prop_assert!(left.iter().map(|(index, _)| index).filter(|index| packets[**index].1 == flow).is_sorted());
            }
        }
    }
}
