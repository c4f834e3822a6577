//! How much may be sent: by and to each peer, and by and to all peers of a tenant together. What one node passes on counts there.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use parking_lot::Mutex;

use crate::dataplane::limits::bucket::{Rate, TokenBucket};

/// Packets and bytes in a second; 0: no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Rates {
    pub(super) packets: u64,
    pub(super) bytes: u64,
}

/// What may still be sent. Shared by all that count together; without a rate nobody waits for the others.
#[derive(Debug, Default)]
pub(super) struct Budget {
    is_limited: AtomicBool,
    /// Packets and bytes.
    buckets: Mutex<[Option<TokenBucket>; 2]>,
}

impl Budget {
    pub(super) fn is_limited(&self) -> bool {
        self.is_limited.load(Ordering::Relaxed)
    }

    /// Goes on at other rates. What was spent stays spent.
    pub(super) fn set(&self, rates: Rates, now: Instant) {
        let mut buckets = self.buckets.lock();
        for (bucket, per_second) in buckets.iter_mut().zip([rates.packets, rates.bytes]) {
            // A quarter of a second's worth may come at once.
            let rate = Rate { per_second, burst: (per_second / 4).max(1) };
            match bucket {
                _ if per_second == 0 => *bucket = None,
                Some(bucket) => bucket.set_rate(rate, now),
                None => *bucket = Some(TokenBucket::new(rate, now)),
            }
        }
        self.is_limited.store(buckets.iter().any(Option::is_some), Ordering::Relaxed);
    }

    /// Takes packets that go on together; false if nothing is left. What they are too many or too long by is owed, and taken off what follows: so
    /// a low rate lets long runs through, and holds.
    pub(super) fn take(&self, packets: usize, bytes: usize, now: Instant) -> bool {
        if !self.is_limited() {
            return true;
        }
        let mut buckets = self.buckets.lock();
        let is_left = buckets.iter_mut().flatten().all(|bucket| bucket.take(0, now));
        for (bucket, spent) in buckets.iter_mut().zip([packets, bytes]).filter(|_| is_left) {
            if let Some(bucket) = bucket {
                bucket.spend(spent as u64, now);
            }
        }
        is_left
    }

    /// Whether nothing was spent of late: then forgetting it changes nothing.
    fn is_full(&self, now: Instant) -> bool {
        self.buckets.lock().iter_mut().flatten().all(|bucket| bucket.is_full(now))
    }
}

/// What a token says of all peers of its tenant; `None`: nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct TenantLimits {
    pub(super) registrations: Option<usize>,
    pub(super) packets: Option<u64>,
    pub(super) bytes: Option<u64>,
}

/// All peers of a tenant that are registered here. The newest token that names a limit sets it.
#[derive(Debug)]
pub(super) struct Tenant {
    pub(super) registrations: usize,
    most: usize,
    rates: Rates,
    pub(super) budget: Arc<Budget>,
}

impl Default for Tenant {
    fn default() -> Self {
        Self { registrations: 0, most: usize::MAX, rates: Rates::default(), budget: Arc::default() }
    }
}

impl Tenant {
    /// Takes up what a token says.
    pub(super) fn limit(&mut self, limits: &TenantLimits, now: Instant) {
        self.most = limits.registrations.unwrap_or(self.most);
        self.rates.packets = limits.packets.unwrap_or(self.rates.packets);
        self.rates.bytes = limits.bytes.unwrap_or(self.rates.bytes);
        self.budget.set(self.rates, now);
    }

    /// Whether one more may register.
    pub(super) const fn has_room(&self) -> bool {
        self.registrations < self.most
    }

    /// Whether it may be forgotten.
    pub(super) fn is_gone(&self, now: Instant) -> bool {
        self.registrations == 0 && self.budget.is_full(now)
    }
}
