//! Watch streams, the fast path of presence: every node streams its owner log, which records the keys that it claims and
//! releases, to its peers over gRPC (`architecture.md` section 1).
//!
//! [`WatchService`] serves this node's log; one [`Follower`] task per peer feeds the [`PresenceView`](crate::presence::PresenceView).

mod follower;
pub(crate) mod followers;
mod heartbeat;
mod metrics;
mod publisher;
mod service;

#[cfg(test)]
mod tests;

pub(crate) use follower::Follower;
pub(crate) use follower::OpsBucket;
pub(crate) use metrics::{RefusedReason, WatchMetrics};
pub(crate) use service::WatchService;

use std::time::{Duration, SystemTime};

/// Maximum interval between heartbeats on a watch stream.
pub(crate) const WATCH_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// A stream is late after this long without a message. Other nodes' claims on the same keys are then preferred.
pub(crate) const WATCH_LATE_AFTER: Duration = Duration::from_millis(1_500);
/// A stream stops being live after this long without a message.
pub(crate) const WATCH_SILENCE_MAX: Duration = Duration::from_secs(3);
/// Maximum size of the packed operations in one message.
pub(crate) const WATCH_OPS_BYTES_MAX: usize = 1 << 20;
/// Maximum message size in either direction: the operations and their envelope.
pub(crate) const WATCH_MESSAGE_SIZE_MAX: usize = WATCH_OPS_BYTES_MAX + (64 << 10);

/// Converts wall-clock time to microseconds since the Unix epoch, the unit of the timestamps that rank claims.
#[must_use]
pub(crate) fn micros(time: SystemTime) -> u64 {
    causeway_proto::time::unix_us(time)
}
