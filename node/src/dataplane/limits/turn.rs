//! The login queue: a connection that can be served within a few seconds waits instead of being refused.
//!
//! After a restart all clients reconnect at once. If logins start faster than they finish, they delay each other until all time
//! out. A refusal costs the client an exponential backoff and the node another connection; a waiting socket costs neither.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::yield_now;
use tokio::time::{Instant, sleep, timeout_at};

use super::connections::{ConnectionGate, Permit, Refusal, Waiting};

/// The longest wait in the queue. Tailscale clients allow 10 s for the whole connection attempt, and the login needs some of
/// that.
const WAIT_MAX: Duration = Duration::from_secs(8);

/// The retry interval at the head of the queue.
const HEAD_RETRY: Duration = Duration::from_millis(5);

/// How long a connection leaves the queue when its source has too many logins in progress, with 50 % jitter.
const SOURCE_RETRY: Duration = Duration::from_millis(100);

/// A connection that is waiting for its permit.
#[derive(Debug)]
pub(crate) struct Turn(Waiting);

impl Turn {
    /// Queues a new connection from `address`.
    ///
    /// # Errors
    /// A refusal that is not transient, or the queue is full.
    pub(crate) fn of(gate: &Arc<ConnectionGate>, address: IpAddr) -> Result<Self, Refusal> {
        gate.wait(address, Instant::now().into_std()).map(Self)
    }

    /// Waits until the connection is admitted.
    ///
    /// # Errors
    /// The refusal that still applied at the deadline.
    pub(crate) async fn taken(self) -> Result<Permit, Refusal> {
        let Self(mut waiting) = self;
        let by = Instant::now() + WAIT_MAX;
        loop {
            timeout_at(by, waiting.called()).await.map_err(|_| Refusal::Rate)?;
            // Other tasks of this runtime go first: logins in progress, and the control plane.
            yield_now().await;
            match waiting.admit(Instant::now().into_std()) {
                Err(refusal) if refusal.passes() && Instant::now() < by => {
                    let pause = if refusal == Refusal::Rate {
                        waiting.demote_if_busy();
                        HEAD_RETRY
                    } else {
                        waiting.step_aside();
                        SOURCE_RETRY.mul_f64(rand::random_range(0.5..1.5))
                    };
                    sleep(pause).await;
                }
                decided => return decided,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use futures::future::join_all;

    use super::*;
    use crate::dataplane::limits::bucket::Rate;
    use crate::dataplane::limits::config::Limits;
    use crate::dataplane::limits::connections::ConnectionLimits;

    const OFFICE: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
    const ELSEWHERE: IpAddr = IpAddr::V4(Ipv4Addr::new(198, 51, 100, 1));

    /// How long a login takes.
    const LOGIN: Duration = Duration::from_millis(300);

    async fn log_in(gate: &Arc<ConnectionGate>, address: IpAddr) -> Result<Permit, Refusal> {
        let mut permit = Turn::of(gate, address)?.taken().await?;
        sleep(LOGIN).await;
        permit.authenticate()?;
        Ok(permit)
    }

    #[tokio::test(start_paused = true)]
    async fn five_thousand_clients_of_one_address_get_in_within_seconds_and_keep_nobody_waiting() {
        let gate = ConnectionGate::new(ConnectionLimits::of(&Limits::default(), 2));
        let started = Instant::now();
        let office = join_all((0..5_000).map(|_| log_in(&gate, OFFICE)));
        let elsewhere = async {
            let mut longest = Duration::ZERO;
            for _ in 0..50 {
                sleep(Duration::from_millis(100)).await;
                let came = Instant::now();
                let _in = Turn::of(&gate, ELSEWHERE).expect("not refused").taken().await.expect("let in");
                longest = longest.max(came.elapsed());
            }
            longest
        };
        let office = async {
            let all: Result<Vec<Permit>, Refusal> = office.await.into_iter().collect();
            (all, started.elapsed())
        };
        let ((office, took), longest) = tokio::join!(office, elsewhere);
        assert_eq!(office.expect("nobody is refused").len(), 5_000);
        assert!(took < WAIT_MAX, "{took:?}");
        assert!(longest < 2 * LOGIN, "others wait for those that are logging in, and not behind the crowd: {longest:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_source_with_enough_logins_under_way_keeps_nobody_else_waiting() {
        let limits = ConnectionLimits { unauthenticated_per_source: 2, ..ConnectionLimits::of(&Limits::default(), 2) };
        let gate = ConnectionGate::new(limits);
        let _silent = join_all((0..2).map(|_| async { Turn::of(&gate, OFFICE)?.taken().await })).await;
        let behind = join_all((0..20).map(|_| log_in(&gate, OFFICE)));
        let started = Instant::now();
        let elsewhere = async {
            sleep(Duration::from_millis(500)).await;
            log_in(&gate, ELSEWHERE).await.map(|_| started.elapsed())
        };
        let (behind, elsewhere) = tokio::join!(behind, elsewhere);
        assert!(behind.iter().all(|login| matches!(login, Err(Refusal::SourceUnauthenticated | Refusal::Rate))));
        assert!(elsewhere.expect("let in") < Duration::from_secs(1));
    }

    #[tokio::test(start_paused = true)]
    async fn a_source_whose_logins_stall_does_not_block_the_queue() {
        let defaults = ConnectionLimits::of(&Limits::default(), 2);
        for (limits, stalled) in [(ConnectionLimits { unauthenticated: 8, ..defaults }, 20), (defaults, 2_000)] {
            for arrival in [0, 30, 1_500, 2_500].map(Duration::from_millis) {
                let gate = ConnectionGate::new(limits);
                let stalling = join_all((0..stalled).map(|_| async {
                    let _permit = Turn::of(&gate, OFFICE).expect("queued").taken().await;
                    sleep(Duration::from_secs(5)).await;
                }));
                let other = async {
                    sleep(arrival).await;
                    let arrived = Instant::now();
                    Turn::of(&gate, ELSEWHERE)?.taken().await.map(|_| arrived.elapsed())
                };
                let waited = tokio::select! {
                    biased;
                    _ = stalling => panic!("the other source is still waiting"),
                    waited = other => waited,
                };
                assert!(waited.is_ok_and(|waited| waited <= HEAD_RETRY), "{stalled} stalled, arrival at {arrival:?}: {waited:?}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn what_cannot_be_served_in_time_is_refused() {
        let slow = Rate { per_second: 1, burst: 2 };
        let gate = ConnectionGate::new(ConnectionLimits { global: slow, ..ConnectionLimits::of(&Limits::default(), 1) });
        let started = Instant::now();
        let decided = join_all((0..20).map(|_| log_in(&gate, OFFICE))).await;
        let refused = decided.iter().filter(|login| matches!(login, Err(Refusal::Rate))).count();
        assert!((9..=11).contains(&refused), "{refused} of 20");
        assert!(started.elapsed() < WAIT_MAX + Duration::from_secs(1));
    }
}
