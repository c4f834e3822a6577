//! When a queue stands, its oldest packets are dropped one by one until its senders slow down: CoDel (RFC 8289).

use std::time::{Duration, Instant};

/// A packet that waits longer finds a queue that may stand.
pub(super) const TARGET: Duration = Duration::from_millis(20);

/// A burst is gone by then. Or after so many round trips to the client, of which a transfer makes two to four before it has slowed down.
const INTERVAL: Duration = Duration::from_millis(100);
const ROUND_TRIPS: u32 = 8;

/// Senders that have not slowed down by then do not listen: whatever waits too long is dropped.
const PATIENCE: Duration = Duration::from_secs(1);

/// No tunnel sends longer packets, only probers do, who count each loss as a failure.
const LEN_MAX: usize = 9_000;

/// So few packets are late because their writer had no core, not because their sender is too fast.
const FEW: usize = 8;

/// What is known of one queue.
#[derive(Debug, Default)]
pub(super) struct Codel {
    /// Since when every packet has waited too long.
    since: Option<Instant>,
    dropped: u32,
    /// When the next one is dropped.
    next: Option<Instant>,
}

impl Codel {
    /// Whether the first of `queued` packets, of `len` bytes, is to be dropped after it `waited`.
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

    /// Which of the packets that leave once in a millisecond, each after `waited`, are dropped.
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
