//! Tells from a transfer's rate whether it fills its link alone.
//!
//! A link that has a queue sends without pause. If all its packets are one transfer's, they arrive at a constant rate. Flows that share it
//! take turns in bursts, so the rate of each varies from one pong to the next. This shows before any packet is dropped, which matters:
//! a flow that leaves slow start early needs minutes to regain its share of a large buffer.

use std::time::{Duration, Instant};

/// A shorter sample would mostly measure jitter.
const INTERVAL_MIN: Duration = Duration::from_millis(40);

/// The averages need this many samples, and cover about that many at most.
const SAMPLES_MIN: u32 = 8;
const SAMPLES_MAX: u32 = 32;

/// A rate becomes steady at the first mean deviation, and stays so up to the second. A link that delivers a batch every 8 ms causes about
/// 0.05, and another flow 0.08 to 0.3.
const DEVIATION_STEADY: f64 = 0.07;
const DEVIATION_MAX: f64 = 0.15;

/// The most that one sample counts, so that a single stall passes.
const OUTLIER: f64 = 0.5;

/// A steady rate stays above this share of its best.
const SHARE_OF_BEST: f64 = 0.85;

/// Bulk packets per second, while there is a queue.
#[derive(Debug, Default)]
pub(super) struct Rate {
    samples: u32,
    mean: f64,
    deviation: f64,
    /// The highest mean since the rate became steady. `None` while it is not.
    best: Option<f64>,
    /// The packet count and the time at the start of the current sample.
    start: Option<(u64, Instant)>,
}

impl Rate {
    /// Takes the number of packets that have crossed the link so far.
    pub(super) fn update(&mut self, packets: u64, now: Instant) {
        let (packets_before, start) = *self.start.get_or_insert((packets, now));
        let elapsed = now - start;
        if elapsed < INTERVAL_MIN || packets == packets_before {
            return;
        }
        self.start = Some((packets, now));
        self.samples = SAMPLES_MAX.min(self.samples + 1);
        let sample = (packets - packets_before) as f64 / elapsed.as_secs_f64();
        let weight = 1.0 / f64::from(self.samples);
        self.mean += weight * (sample - self.mean);
        self.deviation += weight * (OUTLIER.min((sample / self.mean - 1.0).abs()) - self.deviation);
        let becomes_steady = self.samples >= SAMPLES_MIN && self.deviation <= DEVIATION_STEADY;
        let stays_steady = self.is_near_best(self.mean) && self.deviation <= DEVIATION_MAX;
        self.best = match self.best {
            None => becomes_steady.then_some(self.mean),
            Some(best) => stays_steady.then_some(best.max(self.mean)),
        };
    }

    /// Discards the current sample, because the link may have been idle.
    pub(super) const fn interrupt(&mut self) {
        self.start = None;
    }

    pub(super) const fn is_steady(&self) -> bool {
        self.best.is_some()
    }

    pub(super) fn is_near_best(&self, current: f64) -> bool {
        self.best.is_some_and(|best| current >= SHARE_OF_BEST * best)
    }
}
