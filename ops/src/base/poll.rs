//! Waits for a condition by checking it at a fixed interval.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::output::News;

/// What one check of [`poll`] has found.
pub(crate) enum Polled<T, E> {
    /// The wait is over.
    Done(T),
    /// The condition does not hold yet.
    Pending {
        /// When to give up, and what [`poll`] returns then.
        expiry: Option<(Instant, Result<T, E>)>,
        /// Tells the operator what is awaited.
        notice: Option<String>,
    },
}

impl<T, E> Polled<T, E> {
    /// Pending, with no deadline.
    pub(crate) const fn pending() -> Self {
        Self::Pending { expiry: None, notice: None }
    }

    /// Pending, unless `deadline` has passed: then the wait ends with `outcome`.
    pub(crate) const fn pending_until(deadline: Instant, outcome: Result<T, E>) -> Self {
        Self::Pending { expiry: Some((deadline, outcome)), notice: None }
    }

    /// As [`Self::pending_until`], with a deadline `wait` after `start`. A wait beyond the range of the clock never ends.
    pub(crate) fn pending_for(start: Instant, wait: Duration, outcome: Result<T, E>) -> Self {
        Self::Pending { expiry: start.checked_add(wait).map(|deadline| (deadline, outcome)), notice: None }
    }

    /// Prints `notice` on standard error if the wait continues, unless it repeats the previous one.
    pub(crate) fn noting(self, notice: impl Into<Option<String>>) -> Self {
        match self {
            Self::Pending { expiry, .. } => Self::Pending { expiry, notice: notice.into() },
            done => done,
        }
    }

    /// Returns the result of the wait if it is over, and otherwise prints the notice.
    fn conclude(self, news: &mut News) -> Option<Result<T, E>> {
        match self {
            Self::Done(value) => Some(Ok(value)),
            Self::Pending { expiry: Some((deadline, outcome)), .. } if Instant::now() >= deadline => Some(outcome),
            Self::Pending { notice, .. } => {
                if let Some(notice) = notice {
                    news.tell(notice);
                }
                None
            }
        }
    }
}

/// Repeats `check`, pausing for `interval` in between, until it is done, fails, or is still pending at its deadline.
///
/// The deadline is compared after each check. So at least one check runs, and none is cancelled.
pub(crate) async fn poll<T, E>(interval: Duration, mut check: impl AsyncFnMut() -> Result<Polled<T, E>, E>) -> Result<T, E> {
    let mut news = News::default();
    loop {
        // Boxed, because large futures overflow the stack in debug builds.
        if let Some(result) = Box::pin(check()).await?.conclude(&mut news) {
            return result;
        }
        sleep(interval).await;
    }
}

/// A variant of [`poll`] for futures that must be `Send`, which the compiler cannot prove through `AsyncFnMut`. In return,
/// `check` cannot borrow mutably.
pub(crate) async fn poll_send<T, E, F>(interval: Duration, check: impl Fn() -> F) -> Result<T, E>
where
    F: Future<Output = Result<Polled<T, E>, E>>,
{
    let mut news = News::default();
    loop {
        if let Some(result) = Box::pin(check()).await?.conclude(&mut news) {
            return result;
        }
        sleep(interval).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Polls every 2 s. Returns the result, and the second at which each check began.
    async fn run(mut check: impl AsyncFnMut(Instant, u64) -> Result<Polled<u64, u64>, u64>) -> (Result<u64, u64>, Vec<u64>) {
        let (start, mut checks) = (Instant::now(), Vec::new());
        let result = poll(2 * SECOND, async || {
            let second = start.elapsed().as_secs();
            checks.push(second);
            check(start, second).await
        })
        .await;
        (result, checks)
    }

    #[tokio::test(start_paused = true)]
    async fn checks_repeat_at_the_interval_until_one_is_done() {
        let polled = run(async |_, second| Ok(if second < 5 { Polled::pending() } else { Polled::Done(second) })).await;
        assert_eq!(polled, (Ok(6), vec![0, 2, 4, 6]));
    }

    #[tokio::test(start_paused = true)]
    async fn an_error_ends_the_wait_at_once() {
        let start = Instant::now();
        assert_eq!(run(async |_, second| Err(second)).await, (Err(0), vec![0]));
        assert_eq!(start.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_check_at_or_after_the_deadline_gives_the_outcome() {
        for (wait, checks) in [(0, vec![0]), (3, vec![0, 2, 4]), (4, vec![0, 2, 4])] {
            let last = checks[checks.len() - 1];
            let polled = run(async |start, second| Ok(Polled::pending_until(start + wait * SECOND, Err(second)))).await;
            assert_eq!(polled, (Err(last), checks.clone()));
            let polled = run(async |start, second| Ok(Polled::pending_for(start, wait * SECOND, Ok(second)).noting(None))).await;
            assert_eq!(polled, (Ok(last), checks));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_check_that_outlasts_the_deadline_is_completed_and_is_the_last() {
        let start = Instant::now();
        let polled = run(async |start, second| {
            sleep(10 * SECOND).await;
            Ok(Polled::pending_until(start + SECOND, Err(second)))
        })
        .await;
        assert_eq!((polled, start.elapsed()), ((Err(0), vec![0]), 10 * SECOND));
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_beyond_the_range_of_the_clock_has_no_deadline() {
        let check = async |start, second| {
            Ok(if second < 2 { Polled::pending_for(start, Duration::MAX, Err(second)) } else { Polled::Done(second) })
        };
        assert_eq!(run(check).await, (Ok(2), vec![0, 2]));
    }

    #[tokio::test(start_paused = true)]
    async fn the_send_variant_has_the_same_timing() {
        let start = Instant::now();
        let check = || async { Ok(Polled::<(), _>::pending_for(start, 3 * SECOND, Err(start.elapsed()))) };
        assert_eq!(poll_send(2 * SECOND, check).await, Err(4 * SECOND));
    }
}
