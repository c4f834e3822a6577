//! Bounds of a client's own pings.

use std::time::Duration;

/// Maximum number of unanswered pings per connection.
pub const PINGS_OUTSTANDING_MAX: usize = 16;

/// How long a client waits for a Pong (`clients.md` section 2).
pub const PONG_TIMEOUT: Duration = Duration::from_secs(5);
