//! Pauses requests to a service for as long as its `Retry-After` header asks.

use std::time::Duration;

use http::header::{DATE, RETRY_AFTER};
use http::{HeaderMap, Response, StatusCode};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::base::lifecycle::clock::wall_clock;

#[derive(Debug)]
pub(super) struct RetryAfter {
    /// Upper limit on a pause, so that a mistaken header does not lock new clients out for days.
    pause_max: Duration,
    /// The end of the pause, and the status that began it.
    pause: Mutex<Option<(Instant, StatusCode)>>,
}

impl RetryAfter {
    pub(super) const fn up_to(pause_max: Duration) -> Self {
        Self { pause_max, pause: Mutex::new(None) }
    }

    pub(super) fn observe<B>(&self, response: &Response<B>) {
        if let (status @ (StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE), Some(pause)) =
            (response.status(), requested(response.headers()))
        {
            *self.pause.lock() = Some((Instant::now() + pause.min(self.pause_max), status));
        }
    }

    /// The current pause.
    pub(super) fn pause(&self) -> Option<(Instant, StatusCode)> {
        self.pause.lock().filter(|(end, _)| Instant::now() < *end)
    }
}

fn requested(headers: &HeaderMap) -> Option<Duration> {
    let text = |name| headers.get(name)?.to_str().ok();
    let date = |name| httpdate::parse_http_date(text(name)?).ok();
    let seconds = text(RETRY_AFTER)?.parse().ok().map(Duration::from_secs);
    seconds.or_else(|| date(RETRY_AFTER)?.duration_since(date(DATE).unwrap_or_else(wall_clock)).ok())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn seconds_and_dates_are_honoured_up_to_a_limit() {
        for (status, header, seconds) in [
            (429, "120", Some(120)),
            (503, "Tue, 29 Dec 2026 00:01:00 GMT", Some(60)),
            (429, "18446744073709551615", Some(300)),
            (429, "soon", None),
            (200, "120", None),
        ] {
            let response =
                Response::builder().status(status).header(RETRY_AFTER, header).header(DATE, "Tue, 29 Dec 2026 00:00:00 GMT");
            let retry = RetryAfter::up_to(Duration::from_secs(300));
            retry.observe(&response.body(()).unwrap());
            assert_eq!(retry.pause().map(|(end, _)| (end - Instant::now()).as_secs()), seconds, "{header}");
        }
    }
}
