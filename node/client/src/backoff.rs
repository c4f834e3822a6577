//! Reconnection delays, shared by DERP clients, watches and tx3 targets.

use std::time::Duration;

/// The longest delay between two attempts, before jitter.
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// A connection that lasts this long resets the count of failures.
pub(crate) const STABLE_AFTER: Duration = Duration::from_secs(5);

/// The longest delay that a restarting server may request.
pub(crate) const RESTART_WAIT_MAX: Duration = Duration::from_secs(30);

/// The delay after n consecutive failures: min(n² · 10 ms, 5 s), times a jitter between 0.5 and 1.5 (`clients.md` section 3).
pub(crate) fn backoff(failures: u32, jitter: f64) -> Duration {
    let square = u64::from(failures.min(1000)).pow(2);
    Duration::from_millis(square * 10).min(BACKOFF_MAX).mul_f64(jitter)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_grows_with_the_square_up_to_its_limit() {
        for (failures, ms) in [(1, 10), (2, 40), (10, 1000), (22, 4840), (23, 5000), (u32::MAX, 5000)] {
            assert_eq!(backoff(failures, 1.0), Duration::from_millis(ms), "{failures} failures");
        }
        assert_eq!(backoff(10, 0.5), Duration::from_millis(500));
    }
}
