//! What a batch of packets means for those it is pushed to: one wake of each destination per batch, and a turn for the writers when
//! their lanes fill.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Instant;

use tokio::sync::Notify;

/// Destinations touched by one batch; more are woken at once.
const DEFERRED_MAX: usize = 256;

#[derive(Default)]
struct Deferred {
    depth: usize,
    /// When the batch began.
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

/// The time, or when the batch that runs on this thread first asked for it.
pub(super) fn now() -> Instant {
    DEFERRED.with_borrow_mut(|deferred| {
        if deferred.depth == 0 {
            return clock();
        }
        *deferred.now.get_or_insert_with(clock)
    })
}

/// Runs `batch` and then wakes every writer it gave work to. `batch` is synchronous, so no other task sees its deferral.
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
                // The list's memory is kept for the next batch of this thread.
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

/// Wakes a writer: at once, or at the end of the batch that runs on this thread.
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

/// A push of this batch met a lane that fills while its writer could write: whoever pushes should give way.
pub(crate) fn lane_fills() {
    FILLING.set(true);
}

/// Whether [`lane_fills`] was called on this thread since the last question.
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
