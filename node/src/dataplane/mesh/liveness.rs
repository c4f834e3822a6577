//! Decides when a connection of a mesh link sends pings, and when its silence counts as a failure (`link.md`).
//!
//! An idle connection rarely pings, because the peer's heartbeats on the control plane's watch stream already show that it is
//! alive.

use std::time::{Duration, Instant};

/// The interval between calls of [`Liveness::check`].
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The time limit for the peer's hello.
const HELLO_DEADLINE: Duration = Duration::from_secs(5);

/// Minimum time between pings. With a check every 500 ms, this allows one ping per second.
const PING_SPACING: Duration = Duration::from_millis(750);

/// The dialling side sends a ping after this much silence, even on an idle connection.
const IDLE_PING_AFTER: Duration = Duration::from_secs(10);

/// The accepting side sends its own pings if the dialler's are this late, which happens when they queue behind packets.
const PING_LATE_AFTER: Duration = Duration::from_millis(1_250);

/// After this much unexpected silence, packets avoid the connection.
const SILENT_AFTER: Duration = Duration::from_secs(3);

/// After this much unexpected silence, the connection is closed.
const DEAD_AFTER: Duration = Duration::from_secs(6);

/// Extra silence that is counted once the peer's control-plane heartbeat is overdue. By then, the last heartbeat is at least this
/// much older than the last check that found it on time.
const HEARTBEAT_AGE_MIN: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Liveness {
    is_dialled: bool,
    opened_at: Instant,
    pub(super) has_hello: bool,
    pub(super) heard_at: Instant,
    pub(super) ping_heard_at: Instant,
    ping_sent_at: Option<Instant>,
    /// The time of the last check that found that the connection had carried a packet.
    used_at: Instant,
    /// The time of the last check at which the connection was idle, so that silence was expected.
    idle_at: Instant,
}

pub(super) struct Check {
    pub(super) must_ping: bool,
    pub(super) is_silent: bool,
}

impl Liveness {
    pub(super) const fn new(now: Instant, is_dialled: bool) -> Self {
        Self {
            is_dialled,
            opened_at: now,
            has_hello: false,
            heard_at: now,
            ping_heard_at: now,
            ping_sent_at: None,
            used_at: now,
            idle_at: now,
        }
    }

    /// Decides whether to ping, and whether packets should avoid the connection. Returns `None` if the connection is dead.
    ///
    /// `is_used`: a packet has passed since the last check. `is_peer_on_time`: the peer's control-plane heartbeat is not overdue.
    pub(super) fn check(&mut self, now: Instant, is_used: bool, is_peer_on_time: bool) -> Option<Check> {
        let since = |then| now.saturating_duration_since(then);
        if is_used {
            self.used_at = now;
        }
        // A dialled connection counts as unanswered until it has sent a ping, so that it sends one at once and measures the RTT.
        let is_answered = self.ping_sent_at.map_or(!self.is_dialled, |sent| sent <= self.heard_at);
        let is_quiet = if self.is_dialled {
            self.used_at <= self.heard_at && since(self.heard_at) < IDLE_PING_AFTER
        } else {
            since(self.heard_at) < IDLE_PING_AFTER + PING_LATE_AFTER
        };
        let is_idle = is_peer_on_time && is_answered && is_quiet && !is_used;
        if is_idle {
            self.idle_at = now;
        }
        let unexpected =
            |then| since(then).min(since(self.idle_at) + if is_peer_on_time { Duration::ZERO } else { HEARTBEAT_AGE_MIN });
        let silence = unexpected(self.heard_at);
        if silence > DEAD_AFTER || (!self.has_hello && since(self.opened_at) > HELLO_DEADLINE) {
            return None;
        }
        let must_ping = !is_idle
            && self.ping_sent_at.is_none_or(|sent| since(sent) > PING_SPACING)
            && (self.is_dialled || unexpected(self.ping_heard_at) > PING_LATE_AFTER);
        if must_ping {
            self.ping_sent_at = Some(now);
        }
        Some(Check { must_ping, is_silent: silence > SILENT_AFTER })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAULT_MS: u32 = 65_000;

    /// Simulates both ends of a connection whose network fails at [`FAULT_MS`]. Returns the number of pings before the failure,
    /// and the milliseconds from then until the dialler avoids the connection.
    ///
    /// For a time in milliseconds, `at` returns whether a packet is sent, and whether the peer's heartbeats are on time.
    fn run(at: impl Fn(u32) -> (bool, bool)) -> (u32, u32) {
        let (start, mut pings) = (Instant::now(), 0);
        let mut ends = [true, false].map(|is_dialled| Liveness { has_hello: true, ..Liveness::new(start, is_dialled) });
        for (ms, side) in (0..100_000).step_by(500).flat_map(|ms| [(ms, 0), (ms, 1)]) {
            let (now, (is_used, is_on_time)) = (start + Duration::from_millis(ms.into()), at(ms));
            let check = ends[side].check(now, is_used, is_on_time).expect("it is silent first");
            if check.is_silent && side == 0 {
                return (pings, ms - FAULT_MS);
            }
            if check.must_ping && ms <= FAULT_MS {
                (ends[0].heard_at, ends[1].heard_at, ends[1 - side].ping_heard_at) = (now, now, now);
                pings += 1;
            }
        }
        panic!("the fault is never found");
    }

    #[test]
    fn an_idle_connection_pings_rarely_and_finds_a_fault_as_soon_as_it_matters() {
        assert_eq!(run(|_| (true, true)), (66, 3_500), "in use");
        assert_eq!(run(|_| (false, false)), (66, 3_500), "without a watch stream");
        assert_eq!(run(|ms| (false, ms < FAULT_MS + 1_500)), (7, 3_500), "the peer dies");
        assert_eq!(run(|ms| (ms == FAULT_MS + 500, true)), (7, 3_500), "a single packet is lost");
        assert_eq!(run(|_| (false, true)), (7, 8_000), "only this idle connection fails");
    }
}
