//! CoDel (RFC 8289): drops the oldest packets of a standing queue, one at a time, until the senders slow down.

use std::time::{Duration, Instant};

/// A longer queueing delay indicates a standing queue.
pub(super) const TARGET: Duration = Duration::from_millis(20);

/// The time for a burst to drain: at least `INTERVAL`, and `ROUND_TRIPS` RTTs to the client. A transfer needs two to four of
/// those to slow down.
const INTERVAL: Duration = Duration::from_millis(100);
const ROUND_TRIPS: u32 = 8;

/// Senders that have not slowed down by then are unresponsive, so every late packet is dropped.
const PATIENCE: Duration = Duration::from_secs(1);

/// Longer packets are never dropped. No tunnel sends them, only probers, which count each loss as a failure.
const LEN_MAX: usize = 9_000;

/// A queue this short is late because its writer got no CPU time, not because the sender is too fast.
const FEW: usize = 8;

/// The state of one queue.
#[derive(Debug, Default)]
pub(super) struct Codel {
    /// When the delay rose above the target.
    since: Option<Instant>,
    dropped: u32,
    /// When the next drop is due.
    next: Option<Instant>,
}

impl Codel {
    /// Whether to drop the first of `queued` packets, which has `len` bytes and has `waited`.
    pub(super) fn drops(&mut self, waited: Duration, len: usize, queued: usize, round_trip: Duration, now: Instant) -> bool {
        if waited < TARGET || len > LEN_MAX || queued <= FEW {
            *self = Self::default();
            return false;
        }
        let since = *self.since.get_or_insert(now);
        let interval = INTERVAL.max(round_trip * ROUND_TRIPS);
        let due = *self.next.get_or_insert(now + interval);
        if now.saturating_duration_since(since) > PATIENCE.max(interval) {
            return true;
        }
        if now < due {
            return false;
        }
        self.dropped += 1;
        self.next = Some(due + interval.div_f64(f64::from(self.dropped).sqrt()));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LATE: Duration = Duration::from_millis(30);

    /// Which packets are dropped, if one is dequeued every millisecond after the delay `waited`.
    fn dropped(waited: impl Fn(u64) -> Duration, ms: u64) -> Vec<u64> {
        let (mut codel, start) = (Codel::default(), Instant::now());
        (0..ms).filter(|at| codel.drops(waited(*at), 1_200, 9, Duration::ZERO, start + Duration::from_millis(*at))).collect()
    }

    #[test]
    fn a_standing_queue_loses_packets_ever_faster_and_a_burst_none() {
        assert_eq!(dropped(|_| LATE, 400), [100, 200, 271, 329, 379]);
        assert!(dropped(|at| if at % 90 == 0 { Duration::ZERO } else { LATE }, 5_000).is_empty());
    }

    #[test]
    fn of_senders_that_do_not_listen_nothing_waits_too_long() {
        let dropped = dropped(|_| LATE, 1_200);
        assert!((1_001..1_200).all(|at| dropped.contains(&at)), "{dropped:?}");
    }

    #[test]
    fn the_last_few_packets_and_those_of_probers_are_never_dropped() {
        let (mut codel, start) = (Codel::default(), Instant::now());
        for (len, queued) in [(1_200, 1), (1_200, FEW), (65_536, 30)] {
            assert!((0..5_000).all(|at| !codel.drops(LATE, len, queued, Duration::ZERO, start + Duration::from_millis(at))));
        }
    }
}
