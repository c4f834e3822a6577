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

/// The most that the first samples of a transfer deviate from their mean, if it has the link to itself. Jitter and a varying capacity cause
/// 0.05 to 0.2. Slow start is bursty, so a flow that was there first causes 0.25 or more.
const DEVIATION_AT_START: f64 = 0.2;

/// The same for later samples. Flows become more evenly mixed with time, and then cause as little as 0.08.
const DEVIATION_STEADY: f64 = 0.07;

/// The queue that keeps an uneven link busy after a drop, at a deviation of 1.
const MARGIN_PER_DEVIATION: Duration = Duration::from_millis(700);

/// The most that one sample counts, so that a single stall passes.
const OUTLIER: f64 = 0.5;

/// A transfer that gets less of the capacity has been joined by other traffic.
const SHARE_MIN: f64 = 0.85;

/// Bulk packets per second, while there is a queue.
#[derive(Debug, Default)]
pub(super) struct Rate {
    samples: u32,
    mean: f64,
    deviation: f64,
    /// The rate at which the transfer last had the link to itself, if it ever has.
    capacity: Option<f64>,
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
        let deviation_max = if self.samples == SAMPLES_MIN { DEVIATION_AT_START } else { DEVIATION_STEADY };
        if self.samples >= SAMPLES_MIN && self.deviation <= deviation_max {
            // A slight decline may be the start of another flow.
            let earlier = self.capacity.filter(|_| self.fills_link(self.mean));
            self.capacity = Some(self.mean.max(earlier.unwrap_or_default()));
        }
    }

    /// Discards the current sample, because the link may have been idle.
    pub(super) const fn interrupt(&mut self) {
        self.start = None;
    }

    /// The queueing delay to allow for the link's unevenness.
    pub(super) fn jitter_margin(&self) -> Duration {
        MARGIN_PER_DEVIATION.mul_f64(self.deviation)
    }

    /// Whether the transfer has the link to itself at the rate `current`.
    pub(super) fn fills_link(&self, current: f64) -> bool {
        self.capacity.is_some_and(|capacity| current >= SHARE_MIN * capacity)
    }
}
