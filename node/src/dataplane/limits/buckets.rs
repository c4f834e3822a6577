//! A rate limit per key, such as a token's subject or a network.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Instant;

use parking_lot::Mutex;

use super::bucket::{Rate, TokenBucket};

/// At this number of keys, those with a full bucket are removed.
const KEYS: usize = 10_000;

/// A [`TokenBucket`] for each key.
#[derive(Debug)]
pub(crate) struct Buckets<K> {
    rate: Rate,
    by_key: Mutex<HashMap<K, TokenBucket>>,
}

impl<K: Eq + Hash> Buckets<K> {
    pub(crate) fn new(rate: Rate) -> Self {
        Self { rate, by_key: Mutex::default() }
    }

    /// Takes a token from the bucket of `key`. Returns false if it is empty.
    pub(crate) fn take(&self, key: K, now: Instant) -> bool {
        let mut buckets = self.by_key.lock();
        if buckets.len() >= KEYS {
            buckets.retain(|_, bucket| !bucket.is_full(now));
        }
        buckets.entry(key).or_insert_with(|| TokenBucket::new(self.rate, now)).take(1, now)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn each_key_has_its_own_tokens_and_who_takes_none_is_forgotten() {
        let now = Instant::now();
        let buckets = Buckets::new(Rate { per_second: 1, burst: 2 });
        assert_eq!([0, 0, 0, 1].map(|key| buckets.take(key, now)), [true, true, false, true]);
        assert_eq!((0..KEYS).filter(|key| buckets.take(*key, now)).count(), KEYS - 1);
        assert!(buckets.take(KEYS, now + Duration::from_secs(10)));
        assert_eq!(buckets.by_key.lock().len(), 1);
    }
}
