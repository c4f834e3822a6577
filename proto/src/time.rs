//! Times as the wire formats count them. Internal to Causeway.

use std::time::{Duration, SystemTime};

/// Returns a duration in microseconds, saturating.
#[must_use]
pub fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// Returns the microseconds since the Unix epoch, or 0 for an earlier time.
#[must_use]
pub fn unix_micros(time: SystemTime) -> u64 {
    micros(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default())
}
