//! Waits for a cancellation without taking the token's locks on every poll.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use tokio_util::sync::CancellationToken;

/// Wakes a task, and records that the token did so.
struct Flag {
    is_woken: AtomicBool,
    task: Waker,
}

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

/// As [`CancellationToken::cancelled`], for a task that each packet wakes.
pub(super) async fn cancelled(token: &CancellationToken) {
    let mut cancelled = pin!(token.cancelled());
    let mut flag: Option<Arc<Flag>> = None;
    poll_fn(|cx| {
        if flag.as_ref().is_some_and(|flag| !flag.is_woken.load(Ordering::Acquire) && flag.task.will_wake(cx.waker())) {
            return Poll::Pending;
        }
        let flag = flag.insert(Arc::new(Flag { is_woken: AtomicBool::new(false), task: cx.waker().clone() }));
        cancelled.as_mut().poll(&mut Context::from_waker(&Arc::clone(flag).into()))
    })
    .await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_task_that_polled_last_is_woken() {
        let token = CancellationToken::new();
        let mut waiting = pin!(cancelled(&token));
        let tasks = [(); 2].map(|()| Arc::new(Flag { is_woken: AtomicBool::new(false), task: Waker::noop().clone() }));
        let wakers = tasks.clone().map(Waker::from);
        let mut poll_from = |task: usize| waiting.as_mut().poll(&mut Context::from_waker(&wakers[task]));
        assert_eq!([0, 0, 1, 1].map(&mut poll_from), [Poll::Pending; 4]);
        token.cancel();
        assert_eq!(tasks.map(|task| task.is_woken.load(Ordering::Acquire)), [false, true]);
        assert_eq!(poll_from(1), Poll::Ready(()));
    }
}
