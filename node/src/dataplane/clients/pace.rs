//! Ingress rate limits (`derp.md` section 9): a token bucket per connection, which is advertised at login, and one per key.
//!
//! The node pauses reading from a faster sender, so TCP applies backpressure and nothing is dropped. Meshing derpers are exempt.

use std::sync::Arc;
use std::time::{Duration, Instant};

use causeway_proto::derp::info::ServerInfo;
use causeway_proto::key::KEY_LEN;
use causeway_proto::limits::{DERP_HEADER_LEN, PACKET_LEN_MAX};
use parking_lot::Mutex;

use crate::dataplane::limits::bucket::{Rate, TokenBucket};

/// The minimum burst of a connection: the payload of the largest SendPacket frame. Smaller settings are raised to it.
pub(crate) const CLIENT_BURST_MIN: u64 = (KEY_LEN + PACKET_LEN_MAX) as u64;

/// The minimum advertised burst. Clients count the header too, and drop a packet that exceeds the burst.
const ANNOUNCED_BURST_MIN: u64 = DERP_HEADER_LEN as u64 + CLIENT_BURST_MIN;

/// Ingress rate limits, in frame bytes without headers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rates {
    /// Per connection, or `None` for no limit.
    pub client: Option<Rate>,
    /// Across all connections of a key, or `None` for no limit.
    pub key: Option<Rate>,
}

impl Rates {
    /// The ServerInfo that advertises the limit at login.
    #[must_use]
    pub(crate) fn server_info(&self) -> ServerInfo {
        let Some(rate) = self.client else { return ServerInfo::current() };
        let number = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
        ServerInfo {
            token_bucket_bytes_per_second: number(rate.per_second),
            token_bucket_bytes_burst: number(rate.burst.max(ANNOUNCED_BURST_MIN)),
            ..ServerInfo::current()
        }
    }
}

/// The token bucket that all connections of a key share. Created on first use.
pub(super) type KeyBucket = Arc<Mutex<Option<TokenBucket>>>;

/// The rate limiter of one connection.
#[derive(Debug, Default)]
pub(super) struct Pace {
    client: Option<TokenBucket>,
    key: KeyBucket,
}

impl Pace {
    pub(super) const fn new(key: KeyBucket) -> Self {
        Self { client: None, key }
    }

    /// Charges received bytes. Returns when reading may resume, if it must pause.
    pub(super) fn spend(&mut self, bytes: u64, rates: Rates, now: Instant) -> Option<Instant> {
        let mut wait = rates.client.map_or(Duration::ZERO, |rate| {
            let rate = Rate { burst: rate.burst.max(CLIENT_BURST_MIN), ..rate };
            spend(&mut self.client, bytes, rate, now)
        });
        if let Some(rate) = rates.key {
            wait = wait.max(spend(&mut self.key.lock(), bytes, rate, now));
        }
        (wait > Duration::ZERO).then(|| now + wait)
    }
}

fn spend(bucket: &mut Option<TokenBucket>, bytes: u64, rate: Rate, now: Instant) -> Duration {
    let bucket = bucket.get_or_insert_with(|| TokenBucket::new(rate, now));
    bucket.set_rate(rate, now);
    bucket.spend(bytes, now)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOW: Rate = Rate { per_second: 1_000, burst: 100_000 };

    #[test]
    fn a_small_burst_is_raised_to_the_greatest_packet() {
        let now = Instant::now();
        let rates = Rates { client: Some(Rate { per_second: 1_000, burst: 1 }), key: None };
        let mut pace = Pace::default();
        assert_eq!(pace.spend(CLIENT_BURST_MIN, rates, now), None);
        assert_eq!(pace.spend(1_000, rates, now), Some(now + Duration::from_secs(1)));
        assert_eq!(rates.server_info().token_bucket_bytes_burst, 65_573, "what a client takes off for the greatest packet");
    }

    #[test]
    fn a_keys_bucket_is_shared_by_its_connections_and_the_longer_wait_counts() {
        let now = Instant::now();
        let rates = Rates { client: Some(Rate { burst: 1 << 30, ..SLOW }), key: Some(SLOW) };
        let key = KeyBucket::default();
        let (mut one, mut other) = (Pace::new(Arc::clone(&key)), Pace::new(key));
        assert_eq!(one.spend(100_000, rates, now), None);
        assert_eq!(other.spend(2_000, rates, now), Some(now + Duration::from_secs(2)));
        assert_eq!(one.spend(0, rates, now), Some(now + Duration::from_secs(2)));
    }

    #[test]
    fn other_rates_hold_at_once_and_none_is_no_limit() {
        let now = Instant::now();
        let mut pace = Pace::default();
        assert_eq!(pace.spend(1 << 40, Rates::default(), now), None);
        let rates = Rates { client: Some(SLOW), key: None };
        assert_eq!(pace.spend(101_000, rates, now), Some(now + Duration::from_secs(1)));
        let faster = Rates { client: Some(Rate { per_second: 1_000_000, ..SLOW }), key: None };
        assert_eq!(pace.spend(0, faster, now), Some(now + Duration::from_millis(1)));
        assert_eq!(pace.spend(0, Rates::default(), now), None);
        assert_eq!(Rates::default().server_info(), ServerInfo::current());
    }
}
