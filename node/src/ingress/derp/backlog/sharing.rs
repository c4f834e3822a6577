//! Detects other traffic in the same network queue as a transfer. Drops would then hand it the link, and the delay would stay.
//!
//! A transfer that has its link to itself keeps its rate for as long as there is a queue. If it loses rate, either other
//! traffic has taken the difference or the link has become slower. Only a drop can tell which, and it costs throughput.

use std::time::{Duration, Instant};

/// A transfer has lost rate if it keeps less than this share.
const KEPT_MIN: f64 = 0.85;

/// A loss of rate after a drop must last this long.
const LOSS_MIN: Duration = Duration::from_secs(1);

/// The time without drops after the first loss of rate. It is short, in case the link has only become slower.
const PAUSE_FIRST: Duration = Duration::from_secs(10);

/// The time without drops after another loss within `CONFIRM_WITHIN` of the last pause.
const PAUSE_CONFIRMED: Duration = Duration::from_secs(60);
const CONFIRM_WITHIN: Duration = Duration::from_secs(30);

/// What to do about a standing queue.
pub(super) enum Verdict {
    Drop,
    KeepMeasuring,
    PauseUntil(Instant),
}

/// Rates are in packets per second.
#[derive(Debug, Default)]
pub(super) struct Sharing {
    /// The rate when the queue was last short, and that time.
    short_queue: Option<(f64, Instant)>,
    /// The highest rate at any drop since the queue was last empty.
    rate_at_drop: f64,
    pause_end: Option<Instant>,
}

impl Sharing {
    pub(super) const fn note_short_queue(&mut self, rate: f64, now: Instant) {
        self.short_queue = Some((rate, now));
    }

    /// The link may be idle, so a lower rate than at the last drop proves nothing.
    pub(super) const fn note_empty_queue(&mut self) {
        self.rate_at_drop = 0.0;
    }

    pub(super) const fn note_drop(&mut self, rate: f64) {
        self.rate_at_drop = self.rate_at_drop.max(rate);
    }

    /// Judges a queue that has stood for `elapsed`, during which the transfer had `rate`.
    pub(super) fn judge(&mut self, rate: f64, elapsed: Duration, now: Instant) -> Verdict {
        if self.short_queue.is_some_and(|(before, at)| rate < KEPT_MIN * before && now < at + PAUSE_FIRST) {
            self.rate_at_drop = 0.0;
            self.pause_end = Some(now);
            return Verdict::KeepMeasuring;
        }
        if rate >= KEPT_MIN * self.rate_at_drop {
            return Verdict::Drop;
        }
        if elapsed < LOSS_MIN {
            return Verdict::KeepMeasuring;
        }
        tracing::trace!(rate, before = self.rate_at_drop, "a transfer shares its link");
        let is_confirmed = self.pause_end.is_some_and(|end| now < end + CONFIRM_WITHIN);
        let end = now + if is_confirmed { PAUSE_CONFIRMED } else { PAUSE_FIRST };
        self.rate_at_drop = 0.0;
        self.pause_end = Some(end);
        Verdict::PauseUntil(end)
    }
}
