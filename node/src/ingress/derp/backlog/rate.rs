//! Infers from a transfer's rate whether it fills the client's network link alone.
//!
//! That requires knowing the link's capacity, which can be measured in two situations:
//!
//! - The queue becomes short again. Another bulk flow would have kept it long.
//! - The rate is steady. Flows that share a link take turns in bursts, so the rate of each varies from one pong to the next.
//!
//! Neither needs a drop, which matters: a flow that leaves slow start early needs minutes to regain its share of a large buffer.
//!
//! Otherwise a link with an uneven rate looks like a shared one, and only drops can tell them apart. A probe assumes that the
//! present rate is the capacity. On a shared link, the first drops lower the rate, which disproves that.

use std::time::{Duration, Instant};

/// The minimum duration of a rate sample. A shorter one would mostly measure jitter.
const INTERVAL_MIN: Duration = Duration::from_millis(40);

/// The averages are used once they have `SAMPLES_MIN` samples, and cover about the last `SAMPLES_MAX`.
const SAMPLES_MIN: u32 = 8;
const SAMPLES_MAX: u32 = 32;

/// A rate is steady if its samples deviate from their mean by at most this fraction. Evenly mixed flows cause 0.08.
const DEVIATION_STEADY: f64 = 0.07;

/// The queueing delay that keeps a link with an uneven rate busy after a drop, per unit of relative deviation.
const MARGIN_PER_DEVIATION: Duration = Duration::from_millis(250);

/// Caps the deviation of one sample, so that a single stall has little effect.
const OUTLIER: f64 = 0.5;

/// A transfer that falls below this fraction of the capacity shares its link, or the link has become slower.
const KEPT_MIN: f64 = 0.85;

/// How long the rate may stay low before the capacity is forgotten. An uneven link recovers within this time, but a flow that has
/// lost part of its share to drops needs longer.
const DIP_MAX: Duration = Duration::from_secs(3);

/// The wait for a probe after a short queue. By then, flows that started together have left slow start.
const PROBE_DELAY: Duration = Duration::from_secs(3);
/// The wait for a probe on a link that has become slower.
const REMEASURE: Duration = Duration::from_secs(1);
/// The wait for a probe on a link that is shared with another flow.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);

/// Why a transfer has lost rate.
#[derive(Clone, Copy, Debug)]
enum Cause {
    SlowerLink,
    OtherFlow,
}

#[derive(Clone, Copy, Debug)]
struct Capacity {
    /// In bulk packets per second.
    rate: f64,
    /// When the rate was measured, or last confirmed during a standing queue.
    reached_at: Instant,
    /// What a lower rate would most likely mean.
    if_lost: Cause,
}

impl Capacity {
    fn is_reached_by(self, rate: f64) -> bool {
        rate >= KEPT_MIN * self.rate
    }
}

/// The rate of bulk packets while there is a queue.
#[derive(Debug, Default)]
pub(super) struct Rate {
    samples: u32,
    /// The average packet count and duration of a sample. Averaging the rates instead would overrate short bursts.
    packets: f64,
    seconds: f64,
    deviation: f64,
    /// The link's capacity. Forgotten when the average rate stays below it.
    capacity: Option<Capacity>,
    /// When to probe the capacity next. `None` if the transfer has never had the link to itself.
    next_probe: Option<Instant>,
    /// The packet count and the time at the start of the current sample.
    start: Option<(u64, Instant)>,
}

impl Rate {
    /// Updates the averages with the number of packets that have crossed the link so far.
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
        if self.is_steady() {
            self.set_capacity(self.likely_cause(), now);
        }
    }

    fn mean(&self) -> f64 {
        self.packets / self.seconds
    }

    fn is_steady(&self) -> bool {
        self.deviation <= DEVIATION_STEADY
    }

    /// The likely cause if the rate drops later. Blaming another flow takes twice the usual samples, because a few can be steady
    /// by chance.
    fn likely_cause(&self) -> Cause {
        if self.is_steady() && self.samples >= 2 * SAMPLES_MIN { Cause::OtherFlow } else { Cause::SlowerLink }
    }

    /// Adopts the average rate as the capacity, if there are enough samples.
    fn set_capacity(&mut self, if_lost: Cause, now: Instant) {
        if self.samples < SAMPLES_MIN {
            return;
        }
        let rate = match self.capacity {
            // A slight decline may be the start of another flow.
            Some(earlier) if earlier.is_reached_by(self.mean()) => self.mean().max(earlier.rate),
            _ => self.mean(),
        };
        self.capacity = Some(Capacity { rate, reached_at: now, if_lost });
    }

    fn forget_capacity(&mut self, cause: Cause, now: Instant) {
        self.capacity = None;
        match cause {
            Cause::SlowerLink => {
                // Reduce the history to the weight of one sample, because the probe would fail against the earlier, higher rate.
                self.packets /= f64::from(self.samples);
                self.seconds /= f64::from(self.samples);
                self.next_probe = Some(now + REMEASURE);
            }
            Cause::OtherFlow => self.next_probe = Some(now + PROBE_INTERVAL),
        }
    }

    /// Discards the current sample, because the link may have been idle.
    pub(super) const fn interrupt(&mut self) {
        self.start = None;
    }

    /// Notes that the transfer has met a short queue, so that no other flow fills the link.
    pub(super) fn note_short_queue(&mut self, now: Instant) {
        self.next_probe = Some(now + PROBE_DELAY);
        self.set_capacity(self.likely_cause(), now);
    }

    /// The queueing delay to allow for the link's unevenness.
    pub(super) fn jitter_margin(&self) -> Duration {
        MARGIN_PER_DEVIATION.mul_f64(self.deviation)
    }

    /// Notes that the queue has lasted. Forgets a capacity that the transfer no longer reaches, or starts a probe if one is due.
    pub(super) fn note_standing_queue(&mut self, now: Instant) {
        if let Some(capacity) = self.capacity {
            if capacity.is_reached_by(self.mean()) {
                self.capacity = Some(Capacity { reached_at: now, ..capacity });
            } else if now >= capacity.reached_at + DIP_MAX {
                self.forget_capacity(capacity.if_lost, now);
            }
        } else if self.next_probe.is_some_and(|due| now >= due) {
            self.set_capacity(Cause::OtherFlow, now);
        }
    }

    /// Whether the transfer has the link to itself at the rate `current`.
    pub(super) fn fills_link(&self, current: f64) -> bool {
        self.capacity.is_some_and(|capacity| capacity.is_reached_by(current.min(self.mean())))
    }
}
