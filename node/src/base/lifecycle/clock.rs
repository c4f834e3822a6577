//! The clocks of the node.

use std::time::{Instant, SystemTime};

use causeway_proto::time::unix_us;

/// The monotonic time. It follows Tokio's clock, which tests can pause.
pub(crate) fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// The wall clock's time.
#[must_use]
pub(crate) fn wall_clock() -> SystemTime {
    SystemTime::now()
}

/// Microseconds since the Unix epoch; 0 before it.
#[must_use]
pub(crate) fn wall_clock_us() -> u64 {
    unix_us(wall_clock())
}
