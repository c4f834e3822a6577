//! Decides when a reconnecting client makes its next connection attempt.

use std::time::Duration;

use tokio::time::Instant;

use crate::backoff::{RESTART_WAIT_MAX, backoff};

/// The longest period of rapid attempts that a restarting server may request.
const RESTART_TRY_MAX: Duration = Duration::from_secs(60);

/// The interval between attempts while a server restarts.
const RESTART_PACE: Duration = Duration::from_millis(250);

/// The period in which a restarting server expects attempts.
#[derive(Clone, Copy)]
struct Restart {
    not_before: Instant,
    until: Instant,
}

pub(super) struct Retry {
    /// The time of the next attempt.
    pub(super) at: Instant,
    /// The number of consecutive failures.
    pub(super) failures: u32,
    restart: Option<Restart>,
}

impl Retry {
    pub(super) fn new() -> Self {
        Self { at: Instant::now(), failures: 0, restart: None }
    }

    pub(super) const fn connected(&mut self) {
        self.restart = None;
    }

    pub(super) fn server_restarts(&mut self, reconnect_in: Duration, try_for: Duration) {
        let not_before = Instant::now() + reconnect_in.min(RESTART_WAIT_MAX);
        self.restart = Some(Restart { not_before, until: not_before + try_for.min(RESTART_TRY_MAX) });
    }

    /// Counts a failure, and returns the delay before the next attempt. The wait that a restarting server requested is skipped if
    /// there is another node to try.
    pub(super) fn failed(&mut self, has_another_node: bool) -> Duration {
        self.failures = self.failures.saturating_add(1);
        let now = Instant::now();
        let mut wait = backoff(self.failures, rand::random_range(0.5..1.5));
        self.restart = self.restart.filter(|restart| now < restart.until);
        if let Some(restart) = self.restart {
            wait = wait.min(RESTART_PACE);
            if !has_another_node {
                wait = wait.max(restart.not_before.saturating_duration_since(now));
            }
        }
        self.at = now + wait;
        wait
    }
}
