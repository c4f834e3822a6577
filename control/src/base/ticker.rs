//! Runs a node's periodic work at the same instants. On an idle node, waking a thread costs more than the work it is woken for.

use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

/// A shared time base for timers. For any period, it ticks at the multiples of that period since the ticker was created.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ticker {
    origin: Instant,
}

impl Ticker {
    pub(crate) fn new() -> Self {
        Self { origin: Instant::now() }
    }

    /// The time since its creation.
    pub(crate) fn elapsed(self) -> Duration {
        self.origin.elapsed()
    }

    /// The first tick after now.
    pub(crate) fn next(self, period: Duration) -> Instant {
        let now = Instant::now();
        now + period - Duration::from_nanos_u128((now - self.origin).as_nanos() % period.as_nanos())
    }

    pub(crate) fn tick(self, period: Duration) -> Sleep {
        sleep_until(self.next(period))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn periods_coincide_and_missed_ticks_are_skipped() {
        let (ticker, ms) = (Ticker::new(), Duration::from_millis);
        assert_eq!(ticker.next(ms(250)), ticker.origin + ms(250));
        tokio::time::advance(ms(1_800)).await;
        assert_eq!([250, 500, 1_000].map(|period| ticker.next(ms(period))), [ticker.origin + ms(2_000); 3]);
    }
}
