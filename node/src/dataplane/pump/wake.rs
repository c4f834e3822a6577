//! Coalesces writer wakeups to one per destination and batch, and tells the reader to yield when a queue fills.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Instant;

use tokio::sync::Notify;

/// The most deferred wakeups per batch. Further ones happen immediately.
const DEFERRED_MAX: usize = 256;

#[derive(Default)]
struct Deferred {
    depth: usize,
    /// The time, cached for the batch.
    now: Option<Instant>,
    sleepers: Vec<Arc<Notify>>,
}

thread_local! {
    static DEFERRED: RefCell<Deferred> = RefCell::default();
    static FILLING: Cell<bool> = const { Cell::new(false) };
}

/// Tokio's clock, so that paused time counts.
pub(super) fn clock() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// The current time. Within a batch, the clock is read only once.
pub(super) fn now() -> Instant {
    DEFERRED.with_borrow_mut(|deferred| {
        if deferred.depth == 0 {
            return clock();
        }
        *deferred.now.get_or_insert_with(clock)
    })
}

/// Runs `batch`, and then wakes every writer that it gave work to. `batch` is synchronous, so other tasks' wakeups are not
/// deferred.
pub(crate) fn after<T>(batch: impl FnOnce() -> T) -> T {
    struct Flush;
    impl Drop for Flush {
        fn drop(&mut self) {
            let sleepers = DEFERRED.with_borrow_mut(|deferred| {
                deferred.depth -= 1;
                if deferred.depth > 0 {
                    return Vec::new();
                }
                deferred.now = None;
                std::mem::take(&mut deferred.sleepers)
            });
            sleepers.iter().for_each(|sleeper| sleeper.notify_one());
            DEFERRED.with_borrow_mut(|deferred| {
                // Keep the allocation for this thread's next batch.
                if deferred.sleepers.capacity() == 0 {
                    deferred.sleepers = sleepers;
                    deferred.sleepers.clear();
                }
            });
        }
    }
    DEFERRED.with_borrow_mut(|deferred| deferred.depth += 1);
    let _flush = Flush;
    batch()
}

/// Wakes a writer immediately, or at the end of this thread's current batch.
pub(crate) fn wake(sleeper: &Arc<Notify>) {
    let at_once = DEFERRED.with_borrow_mut(|deferred| {
        if deferred.depth == 0 || deferred.sleepers.len() >= DEFERRED_MAX {
            return true;
        }
        deferred.sleepers.push(Arc::clone(sleeper));
        false
    });
    if at_once {
        sleeper.notify_one();
    }
}

/// Signals that a queue is filling although its writer is not blocked, so the reader should yield.
pub(crate) fn queue_fills() {
    FILLING.set(true);
}

/// Whether [`queue_fills`] was called on this thread since the last call.
pub(crate) fn take_filling() -> bool {
    FILLING.take()
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_sleeper_is_woken_after_the_batch_and_at_once_outside_of_one() {
        let sleeper = Arc::new(Notify::new());
        after(|| {
            wake(&sleeper);
            assert!(sleeper.notified().now_or_never().is_none(), "not before the batch ends");
        });
        assert!(sleeper.notified().now_or_never().is_some());
        wake(&sleeper);
        assert!(sleeper.notified().now_or_never().is_some());
    }
}
