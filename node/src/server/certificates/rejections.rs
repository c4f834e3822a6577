//! Notices a DERP client that keeps rejecting the certificate while others accept it, as Tailscale before 1.84 does with a pin.
//!
//! Only DERP connections count, because current clients also ignore the pin when they request bootstrap DNS. Those requests can
//! be told apart: they offer ALPN, and a DERP connection does not.

use std::cell::Cell;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use futures::FutureExt;
use rustls::server::ClientHello;

/// A longer pause between rejections ends a series. A client that keeps retrying waits at most 7.5 s.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// How long a series of rejections must last to be reported. One run of `causeway doctor` takes less time, and so does the
/// delivery of a new DERP map.
const DURATION_MIN: Duration = Duration::from_secs(20);
const COUNT_MIN: u32 = 4;

tokio::task_local! {
    static LACKS_ALPN: Cell<bool>;
}

/// Runs a handshake, and also returns whether the client is a DERP client, which offers no ALPN. This uses a task-local, because
/// rustls shows the ClientHello only to the certificate resolver.
pub(crate) fn watch_hello<T>(handshake: impl Future<Output = T>) -> impl Future<Output = (T, bool)> {
    LACKS_ALPN.scope(Cell::new(false), handshake.map(|outcome| (outcome, LACKS_ALPN.with(Cell::get))))
}

pub(super) fn note_hello(hello: &ClientHello<'_>) {
    let _unwatched = LACKS_ALPN.try_with(|lacks_alpn| lacks_alpn.set(hello.alpn().is_none()));
}

#[derive(Debug, Default)]
pub(super) struct Rejections(Option<Series>);

#[derive(Debug, Clone, Copy)]
struct Series {
    began: Instant,
    latest: Instant,
    count: u32,
    source: IpAddr,
}

impl Rejections {
    pub(super) fn record(&mut self, source: IpAddr, now: Instant) {
        let (began, count) = self.current(now).map_or((now, 0), |series| (series.began, series.count));
        self.0 = Some(Series { began, latest: now, count: count.saturating_add(1), source });
    }

    /// Returns the source of the latest rejection, if the current series is long enough to report.
    pub(super) fn persistent(&self, now: Instant) -> Option<IpAddr> {
        let series = self.current(now)?;
        (series.count >= COUNT_MIN && series.latest >= series.began + DURATION_MIN).then_some(series.source)
    }

    fn current(&self, now: Instant) -> Option<Series> {
        self.0.filter(|series| now < series.latest + PAUSE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_series_counts_and_a_pause_ends_it() {
        for (seconds, asked_at, expected) in
            [(&[0, 1, 2, 3][..], 30, false), (&[0, 30], 31, false), (&[0, 7, 14, 21], 22, true), (&[0, 7, 14, 21], 81, false)]
        {
            let (mut rejections, start) = (Rejections::default(), Instant::now());
            seconds.iter().for_each(|second| rejections.record([192, 0, 2, 1].into(), start + Duration::from_secs(*second)));
            assert_eq!(rejections.persistent(start + Duration::from_secs(asked_at)).is_some(), expected, "{seconds:?}");
        }
    }
}
