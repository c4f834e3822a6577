//! Caches the console's calls to the fleet, to bound their load however many browser tabs are open.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, OnceCell, Semaphore};
use tokio::time::Instant;

/// How many calls with different keys one cache makes at once.
const CONCURRENT_CALLS: usize = 2;

type Entry<V> = Arc<OnceCell<(Instant, V)>>;

/// Shares one call among all requests for the same key, while it runs and for `lifetime` afterwards.
pub(super) struct Cache<K, V> {
    lifetime: Duration,
    entries: Mutex<HashMap<K, Entry<V>>>,
    calls: Semaphore,
}

impl<K: Eq + Hash, V: Clone> Cache<K, V> {
    pub(super) fn new(lifetime: Duration) -> Self {
        Self { lifetime, entries: Mutex::default(), calls: Semaphore::new(CONCURRENT_CALLS) }
    }

    pub(super) async fn get(&self, key: K, call: impl Future<Output = V>) -> V {
        let entry = {
            let mut entries = self.entries.lock().await;
            // An entry without a value is of use only while a request waits for it.
            entries.retain(|_, entry| entry.get().map_or(Arc::strong_count(entry) > 1, |(at, _)| at.elapsed() < self.lifetime));
            Arc::clone(entries.entry(key).or_default())
        };
        let fill = async || {
            let _permit = self.calls.acquire().await;
            let value = call.await;
            (Instant::now(), value)
        };
        entry.get_or_init(fill).await.1.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::{pending, ready};

    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn requests_share_a_call_until_its_answer_expires() {
        for (lifetime, later) in [(Duration::MAX, 1), (Duration::ZERO, 2)] {
            let (cache, calls) = (Cache::new(lifetime), Cell::new(0));
            let call = async || {
                calls.set(calls.get() + 1);
                tokio::task::yield_now().await;
                calls.get()
            };
            assert_eq!(tokio::join!(cache.get("key", call()), cache.get("key", call())), (1, 1));
            assert_eq!(cache.get("key", call()).await, later);
        }
    }

    #[tokio::test]
    async fn calls_are_limited_and_abandoned_ones_leave_nothing() {
        let cache = Cache::new(Duration::MAX);
        let mut hanging: Vec<_> = (1..=CONCURRENT_CALLS).map(|key| Box::pin(cache.get(key, pending()))).collect();
        assert!(hanging.iter_mut().all(|call| call.now_or_never().is_none()));
        assert_eq!(cache.get(0, ready("answer")).now_or_never(), None);
        drop(hanging);
        assert_eq!(cache.get(0, ready("answer")).await, "answer");
        assert_eq!(cache.entries.lock().await.len(), 1);
    }
}
