//! Exponential backoff. Callers add their own jitter and do the waiting.

use std::time::Duration;

/// A delay that doubles after each failure, up to a maximum.
///
/// ```
/// use std::time::Duration;
///
/// use causeway_proto::backoff::Backoff;
///
/// let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(3));
/// let delays = [(); 4].map(|()| backoff.next_delay().as_secs());
/// assert_eq!(delays, [1, 2, 3, 3]);
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backoff {
    initial: Duration,
    max: Duration,
    failures: u32,
}

impl Backoff {
    /// Starts at `initial`. No delay exceeds `max`.
    #[must_use]
    pub const fn new(initial: Duration, max: Duration) -> Self {
        Self { initial, max, failures: 0 }
    }

    /// The current delay.
    #[must_use]
    pub fn delay(&self) -> Duration {
        self.delay_after(self.failures)
    }

    /// The delay after this many doublings, for callers that count failures themselves.
    #[must_use]
    pub fn delay_after(&self, doublings: u32) -> Duration {
        let nanos = self.initial.as_nanos().saturating_mul(2_u128.saturating_pow(doublings));
        Duration::from_nanos_u128(nanos.min(self.max.as_nanos()))
    }

    /// Doubles the delay.
    pub const fn advance(&mut self) {
        self.failures = self.failures.saturating_add(1);
    }

    /// Returns the current delay, then doubles it.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.delay();
        self.advance();
        delay
    }

    /// Returns to the initial delay.
    pub const fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn delays_double_up_to_the_maximum_and_restart_after_a_reset(
            initial in any::<Duration>(), max in any::<Duration>(), shift in 0u32..32, failures in 0usize..200,
        ) {
            // Random durations are nearly all huge: scale one down to leave room for doublings.
            let initial = initial / (1 << shift);
            let mut backoff = Backoff::new(initial, max);
            let mut expected = initial.min(max);
            for _ in 0..failures {
                prop_assert_eq!(backoff.next_delay(), expected);
                expected = expected.saturating_mul(2).min(max);
            }
            backoff.reset();
            prop_assert_eq!(backoff.delay(), initial.min(max));
        }

        #[test]
        fn any_number_of_failures_reaches_the_maximum_without_overflow(
            initial_ns in 1u64.., max in any::<Duration>(), doublings in 94u32..,
        ) {
            prop_assert_eq!(Backoff::new(Duration::from_nanos(initial_ns), max).delay_after(doublings), max);
        }
    }
}
