//! Tells from a transfer's rate whether it fills its link alone.
//!
//! That needs the link's capacity, which shows in two situations:
//!
//! - The queue has just been short. Another bulk flow would have kept it long.
//! - The rate is steady. Flows that share a link take turns in bursts, so the rate of each varies from one pong to the next.
//!
//! Neither needs a drop, which matters: a flow that leaves slow start early needs minutes to regain its share of a large buffer.

use std::ops::Range;
use std::time::{Duration, Instant};

/// A shorter sample would mostly measure jitter.
const INTERVAL_MIN: Duration = Duration::from_millis(40);

/// The averages cover about this many samples.
const SAMPLES_MAX: u32 = 32;

/// The first samples count as the capacity for this long after a short queue. Later ones need a short queue after them, because
/// another flow may have joined.
const ALONE_FOR: Duration = Duration::from_secs(1);
const SAMPLES_FIRST: u32 = 16;

/// A rate is steady if at least so many samples deviate this little from their mean. Evenly mixed flows cause 0.08.
const SAMPLES_STEADY: u32 = 8;
const DEVIATION_STEADY: f64 = 0.07;

/// The queue that keeps an uneven link busy after a drop, at a deviation of 1.
const MARGIN_PER_DEVIATION: Duration = Duration::from_millis(300);

/// The most that one sample counts, so that a single stall passes.
const OUTLIER: f64 = 0.5;

/// A transfer that loses more of the capacity, and more than the link's own deviation, has been joined by other traffic.
const TOLERANCE: f64 = 0.15;

/// An uneven link that has become slower looks like a shared one, and only drops can tell them apart. They are tried during these
/// seconds of each period since the queue was last short, for as long as the transfer keeps its lower rate.
const PROBE_SECONDS: Range<u64> = 5..15;
const PROBE_PERIOD_SECONDS: u64 = 60;

/// In bulk packets per second.
#[derive(Clone, Copy, Debug)]
struct Capacity {
    rate: f64,
    deviation: f64,
}

/// A time in which drops are tried although the rate is below the capacity.
#[derive(Clone, Copy, Debug)]
struct Probe {
    /// The number of its period, counted from the last short queue.
    period: u64,
    rate_at_start: f64,
}

/// The rate of bulk packets while there is a queue.
#[derive(Debug, Default)]
pub(super) struct Rate {
    samples: u32,
    /// The average sample. An average of rates would overrate short bursts.
    packets: f64,
    seconds: f64,
    deviation: f64,
    /// From when the transfer last had the link to itself, if it ever has.
    capacity: Option<Capacity>,
    /// The latest, which may be over.
    probe: Option<Probe>,
    short_queue_at: Option<Instant>,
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
        let (packets, seconds) = ((packets - packets_before) as f64, elapsed.as_secs_f64());
        let weight = 1.0 / f64::from(self.samples);
        self.packets += weight * (packets - self.packets);
        self.seconds += weight * (seconds - self.seconds);
        self.deviation += weight * (OUTLIER.min((packets / seconds / self.mean() - 1.0).abs()) - self.deviation);

        let is_steady = self.samples >= SAMPLES_STEADY && self.deviation <= DEVIATION_STEADY;
        let began_alone = self.samples <= SAMPLES_FIRST && self.short_queue_at.is_some_and(|at| now - at < ALONE_FOR);
        if is_steady || began_alone {
            self.set_capacity();
        }
    }

    pub(super) const fn has_samples(&self) -> bool {
        self.samples > 0
    }

    fn mean(&self) -> f64 {
        self.packets / self.seconds
    }

    fn set_capacity(&mut self) {
        let rate = match self.capacity {
            // A slight decline may be the start of another flow.
            Some(earlier) if self.mean() >= (1.0 - TOLERANCE) * earlier.rate => self.mean().max(earlier.rate),
            _ => self.mean(),
        };
        self.capacity = Some(Capacity { rate, deviation: self.deviation });
    }

    /// Discards the current sample, because the link may have been idle.
    pub(super) const fn interrupt(&mut self) {
        self.start = None;
    }

    /// Notes that the transfer has met a short queue, so that no other flow fills the link.
    pub(super) fn note_short_queue(&mut self, now: Instant) {
        self.short_queue_at = Some(now);
        self.probe = None;
        if self.has_samples() {
            self.set_capacity();
        }
    }

    /// The queueing delay to allow for the link's unevenness.
    pub(super) fn jitter_margin(&self) -> Duration {
        MARGIN_PER_DEVIATION.mul_f64(self.deviation)
    }

    /// Whether the transfer has the link to itself at the rate `current`.
    pub(super) fn fills_link(&self, current: f64, now: Instant) -> bool {
        let Some(capacity) = self.capacity else { return false };
        let tolerance = if capacity.deviation <= TOLERANCE {
            TOLERANCE
        } else if self.queue_seconds(now).is_some_and(|seconds| seconds < PROBE_SECONDS.end) {
            capacity.deviation
        } else {
            // Drops have not shortened the queue, so the deviation may come from a flow that started at the same time.
            0.0
        };
        current >= (1.0 - tolerance) * capacity.rate
    }

    /// Starts a probe at the rate `current`, if one is due. Returns whether one is running, and has cost little of the rate.
    pub(super) fn probe(&mut self, current: f64, now: Instant) -> bool {
        let Some(period) = self.probe_period(now) else { return false };
        self.probe.take_if(|probe| probe.period != period);
        let probe = self.probe.get_or_insert(Probe { period, rate_at_start: current });
        current >= (1.0 - TOLERANCE) * probe.rate_at_start
    }

    /// The number of the current period, if it is time for its probe.
    fn probe_period(&self, now: Instant) -> Option<u64> {
        let seconds = self.queue_seconds(now)?;
        let period = seconds / PROBE_PERIOD_SECONDS;
        // A link that was steady has more likely been joined by another flow, and an early probe would cost the most.
        let is_too_early = self.capacity?.deviation <= DEVIATION_STEADY && period == 0;
        (!is_too_early && PROBE_SECONDS.contains(&(seconds % PROBE_PERIOD_SECONDS))).then_some(period)
    }

    /// The time since the queue was last short.
    fn queue_seconds(&self, now: Instant) -> Option<u64> {
        self.short_queue_at.map(|at| (now - at).as_secs())
    }
}
