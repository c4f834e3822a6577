//! Schedules ACME orders: renewals, and retries after a failure.

use std::time::{Duration, SystemTime};

use rand::Rng;

use super::leaf::Validity;

/// The backoff after a failed order starts at a minute and doubles up to an hour, because CAs limit failed attempts.
const RETRY_FIRST: Duration = Duration::from_secs(60);
const RETRY_MAX: Duration = Duration::from_secs(3600);

/// The longest `Retry-After` that is honoured.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(24 * 3600);

/// After a successful order, the next one waits for half the certificate's lifetime, up to this limit, even if the certificate is
/// unusable. CAs limit duplicate certificates: Let's Encrypt allows five per week.
const NEXT_MAX: Duration = Duration::from_secs(48 * 3600);

/// When to renew a certificate: with a third of its lifetime left, or half if that is under ten days, as Let's Encrypt asks. Some
/// jitter keeps nodes from all renewing together.
pub(super) fn due(validity: &Validity) -> SystemTime {
    let lifetime = validity.lifetime();
    let left = if lifetime < Duration::from_secs(10 * 24 * 3600) { lifetime / 2 } else { lifetime / 3 };
    validity.not_after - left - lifetime.mul_f64(rand::rng().random_range(0.0..0.03))
}

/// When the next order is due.
#[derive(Debug, Default)]
pub(super) struct Renewal {
    planned: Option<SystemTime>,
    /// The end of the last order, and how long the next one waits after it.
    last: Option<(SystemTime, Duration)>,
    failures: u32,
    /// The `Retry-After` of the last failure.
    retry_after: Duration,
}

impl Renewal {
    pub(super) fn is_due(&mut self, now: SystemTime, planned: impl FnOnce() -> SystemTime) -> bool {
        // If the clock was set back, the time since the last order is unknown. Waiting for the clock to catch up could take
        // years.
        let has_waited = self.last.is_none_or(|(at, wait)| now.duration_since(at).is_ok_and(|since| since >= wait) || now < at);
        has_waited && now >= *self.planned.get_or_insert_with(planned)
    }

    /// Records a failed order, and returns the delay until the next attempt.
    pub(super) fn failed(&mut self, now: SystemTime) -> Duration {
        let wait = RETRY_FIRST.saturating_mul(1u32.checked_shl(self.failures).unwrap_or(u32::MAX)).min(RETRY_MAX);
        let wait = wait.mul_f64(rand::rng().random_range(0.75..1.25));
        self.failures = self.failures.saturating_add(1);
        self.last = Some((now, wait));
        wait
    }

    /// Applies the server's `Retry-After`, up to a day. Returns the new delay until the next attempt.
    pub(super) fn apply_retry_after(&mut self, told: Duration) -> Duration {
        let Some((_, wait)) = &mut self.last else { return Duration::ZERO };
        self.retry_after = told.min(RETRY_AFTER_MAX);
        *wait = self.retry_after.max(*wait);
        *wait
    }

    /// Whether the last order failed.
    pub(super) const fn is_failing(&self) -> bool {
        self.failures > 0
    }

    /// Skips the backoff of a failed order, because its cause may be fixed. `Retry-After` still applies.
    pub(super) fn skip_backoff(&mut self) {
        if let Some((_, wait)) = self.last.as_mut().filter(|_| self.failures > 0) {
            *wait = self.retry_after;
        }
    }

    /// Records a successful order, and discards the planned renewal time.
    pub(super) fn succeeded(&mut self, now: SystemTime, validity: Option<Validity>) {
        let wait = validity.map_or(NEXT_MAX, |validity| (validity.lifetime() / 2).min(NEXT_MAX));
        *self = Self { last: Some((now, wait)), ..Self::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_that_does_not_satisfy_is_not_asked_for_again_at_once() {
        let (day, mut now) = (Duration::from_secs(24 * 3600), SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000));
        let never_enough = || SystemTime::UNIX_EPOCH;
        for (lifetime, wait) in [(90 * day, 2 * day), (2 * day, day), (Duration::from_secs(20), Duration::from_secs(10))] {
            let mut renewal = Renewal::default();
            assert!(renewal.is_due(now, never_enough));
            renewal.succeeded(now, Some(Validity { not_before: now, not_after: now + lifetime }));
            assert!(!renewal.is_due(now + wait - Duration::from_secs(1), never_enough), "{lifetime:?}");
            assert!(renewal.is_due(now + wait, never_enough), "{lifetime:?}");
        }
        let mut renewal = Renewal::default();
        let wait = renewal.failed(now);
        assert_eq!(
            [renewal.apply_retry_after(Duration::ZERO), renewal.apply_retry_after(day / 2), renewal.apply_retry_after(9 * day)],
            [wait, day / 2, day]
        );
        assert!(!renewal.is_due(now + day / 2, never_enough) && renewal.is_due(now + day, never_enough));
        renewal.skip_backoff();
        assert!(!renewal.is_due(now + day / 2, never_enough), "Retry-After still applies");
        renewal.apply_retry_after(Duration::ZERO);
        renewal.skip_backoff();
        assert!(renewal.is_due(now, never_enough));
        renewal.succeeded(now, None);
        renewal.skip_backoff();
        assert!(!renewal.is_due(now, never_enough), "only failures are retried early");
        // The clock was ahead by a year when the last order failed.
        let mut renewal = Renewal::default();
        assert!(renewal.is_due(now, never_enough));
        renewal.failed(now);
        now -= 365 * day;
        assert!(renewal.is_due(now, never_enough));
    }
}
