//! The memory budget that all queues of a node share.

use std::sync::atomic::{AtomicUsize, Ordering};

/// Bounds the memory of all queues of a node, and of the writes in progress.
#[derive(Debug)]
pub struct MemoryBudget {
    used: AtomicUsize,
    max: usize,
}

/// A client's byte limit while more than 75 % of the budget is in use, and more than 90 %.
pub(super) const BYTES_ABOVE_75_PERCENT: usize = 64 * 1024;
pub(super) const BYTES_ABOVE_90_PERCENT: usize = 16 * 1024;

impl MemoryBudget {
    /// A budget of `max` bytes.
    #[must_use]
    pub const fn new(max: usize) -> Self {
        Self { used: AtomicUsize::new(0), max }
    }

    /// Bytes in use.
    #[must_use]
    pub fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// The current byte limit of a client whose configured limit is `own`.
    pub(super) fn cap(&self, own: usize) -> usize {
        let used = self.used();
        // These products cannot overflow for a budget that fits in memory.
        if 10 * used > 9 * self.max {
            own.min(BYTES_ABOVE_90_PERCENT)
        } else if 4 * used > 3 * self.max {
            own.min(BYTES_ABOVE_75_PERCENT)
        } else {
            own
        }
    }

    pub(super) fn take(&self, bytes: usize) -> bool {
        self.take_up_to(self.max, bytes)
    }

    /// Takes memory that only saves a copy. Fails above half of the budget.
    pub(super) fn take_spare(&self, bytes: usize) -> bool {
        self.take_up_to(self.max / 2, bytes)
    }

    fn take_up_to(&self, max: usize, bytes: usize) -> bool {
        if self.used.fetch_add(bytes, Ordering::Relaxed) + bytes > max {
            self.give_back(bytes);
            return false;
        }
        true
    }

    /// Charges memory that is already allocated, even beyond the budget.
    pub(in crate::dataplane::pump) fn add(&self, bytes: usize) {
        self.used.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(in crate::dataplane::pump) fn give_back(&self, bytes: usize) {
        self.used.fetch_sub(bytes, Ordering::Relaxed);
    }
}
