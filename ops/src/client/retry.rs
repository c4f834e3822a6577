//! Repeats a change for as long as the fleet says that it was not applied.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::base::output::{News, one_line};

const BACKOFF_MIN: Duration = Duration::from_millis(100);
/// The longest pause between attempts. Each attempt adds an entry to the audit log.
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// The failure of one attempt.
pub(super) trait Refusal {
    /// The node's reason, if the change was certainly not applied. Only then may it be repeated.
    fn not_applied_because(&self) -> Option<&str>;
}

impl Refusal for tonic::Status {
    fn not_applied_because(&self) -> Option<&str> {
        causeway_rpc::not_applied::is_not_applied(self).then(|| self.message())
    }
}

/// Retries `attempt` for up to `timeout` while its change is reported as not applied, and returns the last result. A running
/// attempt is never cancelled, which would leave its outcome unknown.
pub(super) async fn until_applied<T, E: Refusal, F: Future<Output = Result<T, E>>>(
    timeout: Duration,
    mut attempt: impl FnMut() -> F,
) -> Result<T, E> {
    let (began, mut backoff, mut news) = (Instant::now(), BACKOFF_MIN, News::default());
    loop {
        let pause = {
            let result = attempt().await;
            let left = timeout.saturating_sub(began.elapsed());
            let Some(why) = result.as_ref().err().and_then(E::not_applied_because).filter(|_| !left.is_zero()) else {
                return result;
            };
            news.tell(format!("retrying for up to {}: {}", humantime::format_duration(timeout), one_line(why)));
            backoff.min(left)
        };
        sleep(pause).await;
        backoff = BACKOFF_MAX.min(backoff * 2);
    }
}

#[cfg(test)]
mod tests {
    use causeway_rpc::not_applied::not_applied;
    use tonic::Status;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(30);

    #[tokio::test(start_paused = true)]
    async fn a_change_that_was_not_applied_is_repeated_until_the_timeout() {
        let began = Instant::now();
        let answer =
            |after| std::future::ready(if began.elapsed() < after { Err(not_applied("no leader")) } else { Ok(began.elapsed()) });
        let applied_at = until_applied(TIMEOUT, || answer(TIMEOUT / 2)).await.expect("a leader was elected");
        assert!(applied_at <= TIMEOUT / 2 + BACKOFF_MAX);

        let began = Instant::now();
        let refusal = until_applied(TIMEOUT, || answer(Duration::MAX)).await.expect_err("no leader");
        assert_eq!((refusal.message(), began.elapsed()), ("no leader", TIMEOUT));
    }

    #[tokio::test(start_paused = true)]
    async fn an_unknown_outcome_ends_the_attempts() {
        let text = "the fleet has no leader at the moment: try again";
        for unknown in [Status::unavailable(text), Status::deadline_exceeded(text), Status::cancelled(text)] {
            let mut answers = [Err(not_applied(text)), Err(unknown.clone()), Ok(())].into_iter();
            let result = until_applied(TIMEOUT, || std::future::ready(answers.next().expect("an answer"))).await;
            assert_eq!(result.expect_err("not repeated").code(), unknown.code());
        }
    }
}
