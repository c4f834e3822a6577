//! Paces the packets for a client (see `docs/operations/throughput.md`).
//!
//! A transfer inside a tunnel is clocked by its acknowledgements. A burst of data is acknowledged at once, which releases another
//! burst, and that overflows the 32-packet send queue of an upstream client. So packets are spread out, as if the path were a link
//! slightly faster than its traffic. Rates are in packets per second.
//!
//! Pacing costs nothing while no packets are queued, and one clock read per millisecond otherwise.

use std::time::{Duration, Instant};

/// Nearer clients are not paced: the timer has a resolution of a millisecond.
const RTT_MIN: Duration = Duration::from_millis(1);

/// A burst is spread over half an RTT, within these bounds in seconds. It needs a few ticks of the timer, and a ping may be
/// delayed as long in each direction.
const SPREAD_MIN: f64 = 0.004;
const SPREAD_MAX: f64 = 0.010;

/// The bounds of the rate that spreads a burst. The maximum is about 120 Mbit/s, which is what an upstream client sustains.
const BURST_RATE_MIN: f64 = 1_000.0;
const BURST_RATE_MAX: f64 = 12_000.0;

/// The time constant, in seconds, with which the burst size decays. It is reset when the queue empties.
const BURST_MEMORY: f64 = 0.050;

/// This many packets may be sent at once.
const AT_ONCE: f64 = 5.0;

/// The ratio of the pacing rate to sustained traffic. With more, a window stays a burst, and a shorter scheduling stall of the
/// client overflows its queue.
const HEADROOM: f64 = 1.1;

/// The queue drains within `FAST_DELAY` seconds if packets arrive at `FAST_RATE`, which is about 100 Mbit/s.
const FAST_DELAY: f64 = 0.003_2;
const FAST_RATE: f64 = 10_000.0;

/// Below this RTT in seconds, the sender's buffer does not limit a transfer, so the delay may grow in inverse proportion.
const RTT_FAR: f64 = 0.050;

/// The arrival rate is averaged over four RTTs, which is two of a transfer between two clients, within these bounds in seconds.
const MEMORY_ROUND_TRIPS: f64 = 4.0;
const MEMORY_MIN: f64 = 0.04;
const MEMORY_MAX: f64 = 0.4;

/// Credit accumulates for at most one interval of a punctual writer, in seconds, because catching up would cause a burst.
const CREDIT_INTERVAL: f64 = 0.001_25;

/// The pacing state of one connection.
#[derive(Debug, Default)]
pub(super) struct Pacer {
    /// The moving average of arriving packets per second.
    arrival_rate: f64,
    /// The queued packets that `arrival_rate` already includes.
    counted: f64,
    /// The recent peak of queued packets.
    burst: f64,
    /// Packets that may be sent now.
    free: f64,
    /// The time of the last call to [`Self::allows`].
    at: Option<Instant>,
    is_disabled: bool,
}

impl Pacer {
    pub(super) const fn disable(&mut self) {
        self.is_disabled = true;
    }

    /// How many packets may be sent now, if `waiting` packets are queued.
    pub(super) fn allows(&mut self, waiting: f64, round_trip: Duration, now: Instant) -> f64 {
        if self.is_disabled || round_trip < RTT_MIN {
            self.at = None;
            return f64::INFINITY;
        }
        let round_trip = round_trip.as_secs_f64();
        let elapsed = self.at.replace(now).map_or(f64::INFINITY, |at| now.saturating_duration_since(at).as_secs_f64());
        let memory = (round_trip * MEMORY_ROUND_TRIPS).clamp(MEMORY_MIN, MEMORY_MAX);
        let left_over = std::mem::replace(&mut self.counted, waiting).clamp(0.0, waiting);
        self.arrival_rate = self.arrival_rate * (-elapsed / memory).exp() + (waiting - left_over) / memory;
        self.burst = if left_over > 0.0 { waiting.max(self.burst * (-elapsed / BURST_MEMORY).exp()) } else { waiting };
        let for_burst = (self.burst / (round_trip / 2.0).clamp(SPREAD_MIN, SPREAD_MAX)).clamp(BURST_RATE_MIN, BURST_RATE_MAX);
        let drain_time = drain_time(self.arrival_rate, round_trip).min(memory / 2.0);
        let rate = for_burst.max(self.arrival_rate * HEADROOM).max(waiting / drain_time);
        self.free = (self.free + rate * elapsed).min(AT_ONCE.max(rate * CREDIT_INTERVAL));
        self.free
    }

    /// Records sent packets.
    pub(super) fn sent(&mut self, packets: f64) {
        self.free -= packets;
        self.counted -= packets;
    }
}

/// The time in seconds within which the queue drains.
///
/// It falls with the cube of the arrival rate, because senders with opposite needs are less than a factor of two apart. At 50 ms,
/// CUBIC reaches about 70 Mbit/s only if its bursts are spread over about 10 ms. BBR reaches about 115 Mbit/s with a fixed amount of
/// data in flight, and so loses throughput in proportion to any delay.
fn drain_time(arrival_rate: f64, round_trip: f64) -> f64 {
    FAST_DELAY * (FAST_RATE / arrival_rate).powi(3) * (RTT_FAR / round_trip).max(1.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One poll by the writer.
    #[derive(Debug)]
    struct Poll {
        sent: usize,
        waiting: usize,
    }

    /// Simulates three seconds in which `arrivals` gives the arrivals of each millisecond, and the writer polls `every`
    /// milliseconds.
    fn polls(arrivals: impl Fn(u64) -> usize, round_trip_ms: u64, every: u64) -> Vec<Poll> {
        let (mut pacer, start, mut waiting, mut polls) = (Pacer::default(), Instant::now(), 0, Vec::new());
        for ms in 0..3_000 {
            waiting += arrivals(ms);
            if ms % every == 0 {
                let now = start + Duration::from_millis(ms);
                let allowed = pacer.allows(waiting as f64, Duration::from_millis(round_trip_ms), now);
                let sent = (0..waiting).take_while(|before| (*before as f64) < allowed).count();
                pacer.sent(sent as f64);
                waiting -= sent;
                polls.push(Poll { sent, waiting });
            }
        }
        polls
    }

    fn burst(packets: usize, round_trip_ms: u64) -> Vec<Poll> {
        polls(|ms| if ms == 0 { packets } else { 0 }, round_trip_ms, 1)
    }

    #[test]
    fn a_burst_is_spread_over_more_time_as_the_rtt_grows() {
        let takes = |packets, round_trip_ms| burst(packets, round_trip_ms).iter().filter(|poll| poll.waiting > 0).count();
        let ms = [0, 1, 4, 10, 50, 200].map(|round_trip_ms| takes(20, round_trip_ms));
        assert_eq!(ms, [0, 3, 3, 4, 8, 8]);
        assert_eq!(takes(1_000, 0), 0);
        assert_eq!(takes(200, 50), 16);
        assert_eq!(takes(5, 50), 0, "five packets are sent at once");
    }

    #[test]
    fn the_faster_a_transfer_is_the_less_its_bursts_are_delayed() {
        // How long the last burst is held, in milliseconds, if a burst of `packets` arrives every 10 ms.
        let held_ms = |packets| {
            let polls = polls(|ms| if ms % 10 == 0 { packets } else { 0 }, 50, 1);
            polls.iter().rev().take(10).filter(|poll| poll.waiting > 0).count()
        };
        assert!(held_ms(70) >= 8, "a CUBIC sender at 70 Mbit/s: {} ms", held_ms(70));
        assert!(held_ms(120) <= 3, "a BBR sender at 120 Mbit/s: {} ms", held_ms(120));
        assert_eq!(held_ms(240), 0);
    }

    #[test]
    fn a_window_that_is_sent_again_after_a_loss_is_held_for_at_most_3_ms() {
        // A BBR sender at 110 Mbit/s: 2,400 packets at 30 a millisecond, and then a pause until the loss is repaired.
        let polls = polls(|ms| if ms % 200 < 80 { 30 } else { 0 }, 50, 1);
        let longest_queue = polls[1_000..].iter().map(|poll| poll.waiting).max();
        assert!(longest_queue <= Some(3 * 30), "{longest_queue:?}");
    }

    #[test]
    fn a_fast_transfer_is_still_paced_at_a_short_rtt() {
        let largest_write = |round_trip_ms| {
            let polls = polls(|ms| if ms % 4 == 0 { 60 } else { 0 }, round_trip_ms, 1);
            polls[1_000..].iter().map(|poll| poll.sent).max()
        };
        assert!(largest_write(6) < Some(24), "{:?}", largest_write(6));
        assert_eq!(largest_write(50), Some(60));
    }

    #[test]
    fn steady_traffic_leaves_no_queue_and_at_most_20_ms_if_the_writer_is_late() {
        for (each_ms, round_trip_ms) in [(4, 50), (20, 50), (100, 1), (100, 5), (100, 200)] {
            let waiting = |every| polls(|_| each_ms, round_trip_ms, every).last().map(|poll| poll.waiting);
            assert_eq!(waiting(1), Some(0), "{each_ms} at {round_trip_ms} ms");
            assert!(waiting(2) <= Some(20 * each_ms), "{each_ms} at {round_trip_ms} ms: {:?}", waiting(2));
        }
    }

    #[test]
    fn packets_sent_without_pacing_do_not_delay_later_ones() {
        let (mut pacer, now) = (Pacer::default(), Instant::now());
        pacer.allows(1.0, RTT_MIN, now);
        pacer.allows(1e6, Duration::ZERO, now);
        pacer.sent(1e6);
        assert!(pacer.allows(1.0, RTT_MIN, now) >= 1.0);
    }
}
