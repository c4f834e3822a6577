//! Rate limits for each peer, and for all peers of a tenant together. Each node counts only the traffic that it
//! forwards.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use parking_lot::Mutex;

use crate::dataplane::limits::bucket::{Rate, TokenBucket};

/// Packets and bytes per second. 0 means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Rates {
    pub(super) packets: u64,
    pub(super) bytes: u64,
}

/// The token buckets of one peer or tenant. The lock is taken only if a rate is set.
#[derive(Debug, Default)]
pub(super) struct Budget {
    is_limited: AtomicBool,
    /// One bucket for packets and one for bytes.
    buckets: Mutex<[Option<TokenBucket>; 2]>,
}

impl Budget {
    pub(super) fn is_limited(&self) -> bool {
        self.is_limited.load(Ordering::Relaxed)
    }

    /// Changes the rates without refilling the buckets.
    pub(super) fn set(&self, rates: Rates, now: Instant) {
        let mut buckets = self.buckets.lock();
        for (bucket, per_second) in buckets.iter_mut().zip([rates.packets, rates.bytes]) {
            // The burst is a quarter of a second of traffic.
            let rate = Rate { per_second, burst: (per_second / 4).max(1) };
            match bucket {
                _ if per_second == 0 => *bucket = None,
                Some(bucket) => bucket.set_rate(rate, now),
                None => *bucket = Some(TokenBucket::new(rate, now)),
            }
        }
        self.is_limited.store(buckets.iter().any(Option::is_some), Ordering::Relaxed);
    }

    /// Charges a batch of packets, or returns false if the budget is exhausted. A batch may overdraw the budget, and
    /// later batches repay the debt. A low rate therefore admits large batches and still holds on average.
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

    /// Whether all buckets are refilled to capacity, so that dropping the budget loses no state.
    fn is_full(&self, now: Instant) -> bool {
        self.buckets.lock().iter_mut().flatten().all(|bucket| bucket.is_full(now))
    }
}

/// The limits that a token sets for all peers of its tenant. `None` keeps the current limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct TenantLimits {
    pub(super) registrations: Option<usize>,
    pub(super) packets: Option<u64>,
    pub(super) bytes: Option<u64>,
}

/// The usage and limits of one tenant on this node. The newest token that specifies a limit sets it.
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
    /// Applies the limits of a token.
    pub(super) fn limit(&mut self, limits: &TenantLimits, now: Instant) {
        self.most = limits.registrations.unwrap_or(self.most);
        self.rates.packets = limits.packets.unwrap_or(self.rates.packets);
        self.rates.bytes = limits.bytes.unwrap_or(self.rates.bytes);
        self.budget.set(self.rates, now);
    }

    /// Whether the tenant may register another peer.
    pub(super) const fn has_room(&self) -> bool {
        self.registrations < self.most
    }

    /// Whether the tenant's state can be dropped: it has no registrations, and its token buckets are refilled.
    pub(super) fn is_gone(&self, now: Instant) -> bool {
        self.registrations == 0 && self.budget.is_full(now)
    }
}
