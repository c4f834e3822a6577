//! Reconnects a client session with backoff, over any kind of carrier.

use std::time::Duration;

use causeway_proto::backoff::Backoff;
use tokio::time::{Instant, sleep};

use super::session::Carriers;
use super::state::SessionEnd;

/// The shortest and longest delay between two attempts, without jitter.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// A carrier that closes sooner than this counts as a failed attempt.
const CARRIER_LIFE_MIN: Duration = Duration::from_secs(1);

/// A session that has never been connected fails after this many attempts, so that the caller learns why.
const FIRST_ATTEMPTS: u32 = 5;

/// How one attempt to carry a session ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Attempt {
    /// The carrier delivered a valid packet before it closed.
    Carried,
    Failed,
    /// Retrying cannot help.
    Fatal,
}

/// Calls `carry` until the session ends.
pub(super) async fn keep_carried<F: Future<Output = Attempt>>(
    carriers: &Carriers,
    give_up_after: Duration,
    carry: impl Fn() -> F,
) {
    let retry = async {
        let (mut was_carried, mut lost_at, mut failures) = (false, Instant::now(), 0);
        loop {
            let begun = Instant::now();
            match carry().await {
                Attempt::Carried => {
                    (was_carried, lost_at) = (true, Instant::now());
                    // Backing off does not help in a network that cuts working connections.
                    failures = u32::from(begun.elapsed() < CARRIER_LIFE_MIN);
                }
                failed => {
                    failures += 1;
                    if failed == Attempt::Fatal
                        || (!was_carried && failures >= FIRST_ATTEMPTS)
                        || lost_at.elapsed() >= give_up_after
                    {
                        return carriers.abort(SessionEnd::Unreachable(lost_at.elapsed()));
                    }
                }
            }
            if failures > 0 {
                sleep(pause(failures, rand::random_range(0.5..1.5))).await;
            }
        }
    };
    tokio::select! {
        () = carriers.ended() => {}
        () = retry => {}
    }
}

/// The delay after `failures` consecutive failures.
fn pause(failures: u32, jitter: f64) -> Duration {
    Backoff::new(PAUSE_MIN, PAUSE_MAX).delay_after(failures - 1).mul_f64(jitter)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_from_a_tenth_of_a_second_to_ten() {
        for (failures, ms) in [(1, 100), (2, 200), (4, 800), (7, 6400), (8, 10_000), (u32::MAX, 10_000)] {
            assert_eq!(pause(failures, 1.0), Duration::from_millis(ms), "{failures} failures");
        }
    }
}
