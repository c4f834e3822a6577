//! Polls a pending order. The server may take minutes, or send `Retry-After` (RFC 8555 section 7.4).

use std::time::{Duration, Instant, SystemTime};

use instant_acme::RetryPolicy;

/// The initial polling policy. Most orders complete within seconds.
pub(super) const FAST: RetryPolicy =
    RetryPolicy::new().initial_delay(Duration::from_millis(250)).backoff(1.5).timeout(Duration::from_secs(60));

/// The polling policy once `FAST` has timed out. It applies until the order's deadline.
pub(super) const SLOW: RetryPolicy =
    RetryPolicy::new().initial_delay(Duration::from_secs(10)).backoff(1.0).timeout(Duration::from_secs(600));

/// Waits until `next`, the time that the server's `Retry-After` gave, if any.
pub(super) async fn until(next: Option<Instant>) {
    tracing::info!("the ACME order is still pending; continuing to poll");
    if let Some(next) = next {
        tokio::time::sleep_until(next.into()).await;
    }
}

/// Polls an order until it completes or fails. This is a macro because a function cannot abstract over the two polling
/// methods.
macro_rules! poll_until_done {
    ($order:ident.$poll:ident) => {{
        let mut policy = polling::FAST;
        loop {
            match with_fresh_nonce!($order.$poll(&policy)) {
                Err(instant_acme::Error::Timeout(next)) => {
                    polling::until(next).await;
                    policy = polling::SLOW;
                }
                done => break done,
            }
        }
    }};
}
pub(super) use poll_until_done;

/// Parses a `Retry-After` value, which is seconds or a date (RFC 9110 section 10.2.3).
pub(super) fn retry_after(value: &str, now: SystemTime) -> Option<Duration> {
    let value = value.trim();
    let seconds = value.parse().map(Duration::from_secs).ok();
    seconds.or_else(|| httpdate::parse_http_date(value).ok()?.duration_since(now).ok())
}

#[cfg(test)]
mod tests {
    use instant_acme::Error;

    use super::super::{nonce, polling, with_fresh_nonce};
    use super::*;

    /// An order that completes at the third poll, and answers the first with `Retry-After`.
    struct Slow(u32);

    impl Slow {
        fn poll_ready(&mut self, _: &RetryPolicy) -> std::future::Ready<Result<u32, Error>> {
            self.0 += 1;
            let later = tokio::time::Instant::now() + Duration::from_secs(120);
            std::future::ready(match self.0 {
                1 => Err(Error::Timeout(Some(later.into_std()))),
                2 => Err(Error::Timeout(None)),
                asked => Ok(asked),
            })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_order_that_takes_long_is_asked_for_again_when_the_directory_wants_it_and_not_given_up() {
        let (start, mut order) = (tokio::time::Instant::now(), Slow(0));
        assert_eq!(poll_until_done!(order.poll_ready).expect("finished"), 3);
        assert_eq!(start.elapsed().as_secs(), 120);
    }

    #[test]
    fn a_directory_says_when_in_seconds_or_by_date() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(784_111_777);
        for (value, wait) in [
            ("120", Some(120)),
            (" 0 ", Some(0)),
            ("Sun, 06 Nov 1994 08:50:37 GMT", Some(60)),
            ("Sun, 06 Nov 1994 08:48:37 GMT", None),
            ("soon", None),
            ("", None),
        ] {
            assert_eq!(retry_after(value, now), wait.map(Duration::from_secs), "{value}");
        }
    }
}
