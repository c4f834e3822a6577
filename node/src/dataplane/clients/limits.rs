//! Per-client limits.

use super::pace::Rates;
use crate::dataplane::limits::bucket::Rate;
use crate::dataplane::limits::config::Limits;
use crate::dataplane::pump::queues::QueueLimits;

/// Per-client limits.
#[derive(Clone, Copy, Debug)]
pub struct ClientLimits {
    /// The limits of each connection's queues.
    pub lanes: QueueLimits,
    /// The most connections per key. A further one closes the least recently active.
    pub connections_per_key: usize,
    /// The ingress rate limits.
    pub rates: Rates,
}

impl From<&Limits> for ClientLimits {
    fn from(limits: &Limits) -> Self {
        let rate = |per_second, burst| (per_second > 0).then_some(Rate { per_second, burst });
        Self {
            lanes: QueueLimits { bytes: limits.client_queue_bytes, ..QueueLimits::CLIENT },
            connections_per_key: limits.connections_per_key,
            rates: Rates {
                client: rate(limits.client_rate_bytes_per_second, limits.client_burst_bytes),
                key: rate(limits.key_rate_bits_per_second / 8, limits.key_burst_bytes),
            },
        }
    }
}

impl Default for ClientLimits {
    fn default() -> Self {
        Self::from(&Limits::default())
    }
}
