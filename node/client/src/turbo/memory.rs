//! The memory budget that a node's sessions share.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A memory budget for the buffers of many sessions. Clones share the budget.
///
/// While the total exceeds the limit, sessions that hold more than an equal share are ended. This type is internal to
/// nodes.
#[derive(Clone, Debug)]
pub struct Memory(Arc<Counts>);

#[derive(Debug)]
struct Counts {
    limit: usize,
    held: AtomicUsize,
    sessions: AtomicUsize,
}

impl Memory {
    /// Creates a budget of `limit` bytes.
    #[must_use]
    pub fn new(limit: usize) -> Self {
        Self(Arc::new(Counts { limit, held: AtomicUsize::new(0), sessions: AtomicUsize::new(0) }))
    }

    /// Returns the number of bytes that all sessions currently buffer.
    #[must_use]
    pub fn held(&self) -> usize {
        self.0.held.load(Ordering::Relaxed)
    }

    pub(super) fn share(&self) -> Share {
        self.0.sessions.fetch_add(1, Ordering::Relaxed);
        Share { memory: self.clone(), held: 0 }
    }
}

/// One session's share of the budget.
#[derive(Debug)]
pub(super) struct Share {
    memory: Memory,
    held: usize,
}

impl Share {
    /// Records the session's buffered bytes. Returns `false` if the budget is exceeded and the session holds more
    /// than an equal share.
    pub(super) fn set(&mut self, held: usize) -> bool {
        let Counts { limit, held: all, sessions } = &*self.memory.0;
        let total = if held >= self.held {
            all.fetch_add(held - self.held, Ordering::Relaxed) + (held - self.held)
        } else {
            all.fetch_sub(self.held - held, Ordering::Relaxed) - (self.held - held)
        };
        self.held = held;
        total <= *limit || held <= limit / sessions.load(Ordering::Relaxed).max(1)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.set(0);
        self.memory.0.sessions.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_holds_more_than_an_equal_share_must_go_once_the_limit_is_reached() {
        let memory = Memory::new(100);
        let (mut large, mut small) = (memory.share(), memory.share());
        assert!(large.set(90), "there is room");
        assert!(small.set(50), "its share");
        assert!(!large.set(90));
        drop(large);
        assert_eq!(memory.held(), 50);
        assert!(small.set(100) && !small.set(101));
        drop(small);
        assert_eq!(memory.held(), 0);
    }
}
