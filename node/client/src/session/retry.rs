//! Connects and reconnects the sessions of tunnels and file transfers, which share one backoff and one set of time limits.

use std::time::Duration;

use causeway_proto::backoff::Backoff;
use tokio::time::{Instant, sleep};

use super::state::Session;
use crate::tx3::ConnectError;

/// How long a session survives without a connection.
pub const OUTAGE_MAX: Duration = Duration::from_secs(600);
/// The time limit of a connection attempt. The greeting that follows has the same limit.
pub const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);

/// A new registration or invitation is known to all nodes within this time.
const PROPAGATION_TIME: Duration = Duration::from_secs(3);
pub(super) const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(3));

/// How long to keep trying.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The limit while attempts time out.
    pub silent: Duration,
    /// The limit while the relay answers that the peer is not there.
    pub absent: Duration,
}

impl Limits {
    /// The limits for resuming after a lost connection. The peer may be absent for long, because it has to reconnect too.
    pub const RESUMING: Self = Self { silent: OUTAGE_MAX, absent: OUTAGE_MAX };

    /// The limits for a session's first connection.
    #[must_use]
    pub const fn at_first(silent: Duration) -> Self {
        Self { silent, absent: PROPAGATION_TIME }
    }

    /// Returns the limit that applies after `error`.
    #[must_use]
    pub const fn after(self, error: &ConnectError) -> Duration {
        if matches!(error, ConnectError::Timeout(_)) { self.silent } else { self.absent }
    }
}

/// Repeats `attempt` with backoff.
///
/// # Errors
/// The last error, once the time that `limit` allows for it has passed since the first attempt.
pub async fn retry<T, E, F: Future<Output = Result<T, E>>>(
    mut attempt: impl FnMut() -> F,
    mut limit: impl FnMut(&E) -> Duration,
) -> Result<T, E> {
    let (began, mut backoff) = (Instant::now(), BACKOFF);
    loop {
        let left = match attempt().await {
            Ok(done) => return Ok(done),
            Err(error) => limit(&error).checked_sub(began.elapsed()).filter(|left| !left.is_zero()).ok_or(error)?,
        };
        sleep(backoff.next_delay().mul_f64(rand::random_range(0.5..1.5)).min(left)).await;
    }
}

impl Session {
    /// Awaits `connection`. If that takes a while, shows the user that it is waiting for the command named `peer`, and then that
    /// it has connected.
    ///
    /// # Errors
    /// Those of `connection`.
    pub async fn connecting<T, E>(
        &self,
        peer: &str,
        limits: Limits,
        connection: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let mut is_announced = false;
        let message = || {
            is_announced = true;
            if limits == Limits::RESUMING {
                format!("connection lost: waiting up to {} minutes for a relay and `{peer}`", OUTAGE_MAX.as_secs() / 60)
            } else {
                format!("waiting for a relay and `{peer}`")
            }
        };
        let connected = self.announcing(message, connection).await?;
        if is_announced {
            self.announce("connected");
        }
        Ok(connected)
    }
}
