//! A rate limit that several connections can share.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::bucket::{Rate, TokenBucket};

/// The bucket's burst is the rate divided by this: a quarter of a second's worth.
const BURSTS_PER_SECOND: u64 = 4;

/// Datagrams may overdraw the bucket by this much, because streams that share it keep it in debt.
const OVERDRAFT: Duration = Duration::from_millis(250);

/// A token bucket in bytes per second, shared by streams and datagrams. Without a limit it takes no lock.
#[derive(Debug, Default)]
pub(crate) struct SharedRate {
    bytes_per_second: AtomicU64,
    bucket: Mutex<Option<TokenBucket>>,
    /// The end of the latest pause of a stream.
    paused_until: Mutex<Option<Instant>>,
}

impl SharedRate {
    /// Creates a limit. 0 means no limit.
    pub(crate) fn new(bytes_per_second: u64, now: Instant) -> Self {
        let rate = Self::default();
        rate.set(bytes_per_second, now);
        rate
    }

    /// Changes the limit, without refilling the bucket.
    pub(crate) fn set(&self, bytes_per_second: u64, now: Instant) {
        let rate = Rate { per_second: bytes_per_second, burst: (bytes_per_second / BURSTS_PER_SECOND).max(1) };
        let mut bucket = self.bucket.lock();
        match &mut *bucket {
            _ if bytes_per_second == 0 => *bucket = None,
            Some(bucket) => bucket.set_rate(rate, now),
            None => *bucket = Some(TokenBucket::new(rate, now)),
        }
        self.bytes_per_second.store(bytes_per_second, Ordering::Relaxed);
    }

    pub(crate) fn is_limited(&self) -> bool {
        self.bytes_per_second() > 0
    }

    /// The limit, or 0 if there is none.
    pub(crate) fn bytes_per_second(&self) -> u64 {
        self.bytes_per_second.load(Ordering::Relaxed)
    }

    /// Whether a stream has had to pause at any time after `since`.
    pub(crate) fn has_paused(&self, since: Instant) -> bool {
        self.is_limited() && *self.paused_until.lock() > Some(since)
    }

    /// Counts bytes of a stream, and returns how long it must pause.
    pub(crate) fn spend(&self, bytes: u64, now: Instant) -> Duration {
        let pause = self.with_bucket(|bucket| bucket.spend(bytes, now)).unwrap_or_default();
        if !pause.is_zero() {
            *self.paused_until.lock() = Some(now + pause);
        }
        pause
    }

    /// Counts a datagram, or returns false if it must be dropped.
    pub(crate) fn admits(&self, bytes: u64, now: Instant) -> bool {
        let admit = |bucket: &mut TokenBucket| {
            let is_admitted = bucket.spend(0, now) <= OVERDRAFT;
            if is_admitted {
                bucket.spend(bytes, now);
            }
            is_admitted
        };
        self.with_bucket(admit).unwrap_or(true)
    }

    fn with_bucket<T>(&self, use_it: impl FnOnce(&mut TokenBucket) -> T) -> Option<T> {
        if self.is_limited() { self.bucket.lock().as_mut().map(use_it) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_and_a_flood_of_datagrams_share_the_rate() {
        let start = Instant::now();
        let rate = SharedRate::new(100_000, start);
        let (mut stream, mut datagrams, mut paused_until) = (0, 0, start);
        for now in (0..10_000).map(|ms| start + Duration::from_millis(ms)) {
            if now >= paused_until {
                paused_until = now + rate.spend(10_000, now);
                stream += 10_000;
            }
            datagrams += 1_000 * u64::from(rate.admits(1_000, now));
        }
        assert!((1_000_000..1_070_000).contains(&(stream + datagrams)), "{stream} + {datagrams}");
        assert!(stream > 200_000 && datagrams > 200_000, "{stream}, {datagrams}");
    }
}
