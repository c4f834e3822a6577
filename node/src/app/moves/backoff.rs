//! Schedules when to send a guest (a client that prefers another node) back to that node. A guest that comes straight back, as
//! it does behind a firewall, waits twice as long each time. No I/O.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use causeway_proto::id::NodeId;
use causeway_proto::key::NodePublic;
use causeway_rpc::v1::Availability;

use crate::dataplane::clients::ReturnPlan;

/// The minimum age of a connection before the guest is first sent back, because whatever kept it from its node may persist.
pub(super) const FIRST_WAIT: Duration = Duration::from_secs(3);
/// The wait after the first failed return, and the limit up to which it doubles.
const WAIT_MIN: Duration = Duration::from_secs(30);
const WAIT_MAX: Duration = Duration::from_secs(2 * 3600);

/// The longest time that a client spends dialling. A guest that reconnects later than this was connected elsewhere in between, so
/// its return succeeded.
const DIAL_TIME: Duration = Duration::from_secs(10);

/// How long the failures of a guest are remembered after it has left. Clients close idle connections to their peers' regions.
const MEMORY: Duration = Duration::from_secs(3600);

/// Identifies a guest. The address is included, because at another address the client may be behind another firewall.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Guest {
    pub(super) key: NodePublic,
    pub(super) address: IpAddr,
    /// The name of the node that the client prefers: the first DERP map entry of the region that it dialled.
    pub(super) ideal_node: Box<str>,
}

/// One attempt to send a guest back: it was disconnected so that it would dial `to`.
#[derive(Clone, Copy)]
pub(super) struct Return {
    pub(super) at: Instant,
    pub(super) to: NodeId,
    /// The condition of `to` at that time.
    pub(super) condition: Condition,
}

/// A node's availability, and whether the mesh reaches it. The latter changes first when the node is killed.
pub(super) type Condition = (Availability, bool);

struct Record {
    failures: u32,
    state: State,
}

enum State {
    Returned(Return),
    CameBack { not_before: Instant, seen_at: Instant },
}

/// The backoff of each guest that has been returned.
#[derive(Default)]
pub(super) struct Backoff(HashMap<Guest, Record>);

impl Backoff {
    /// Updates the backoff of `guest` from its open connection, and returns when it may be sent back.
    pub(super) fn observe(&mut self, guest: &Guest, connected_at: Instant, now: Instant) -> ReturnPlan {
        let earliest = connected_at + FIRST_WAIT;
        let Some(record) = self.0.get_mut(guest) else { return ReturnPlan { failures: 0, not_before: Some(earliest) } };
        let not_before = match record.state {
            // The connection is still closing.
            State::Returned(Return { at, .. }) if connected_at < at => at + DIAL_TIME,
            State::Returned(Return { at, .. }) if connected_at > at + DIAL_TIME => {
                self.0.remove(guest);
                return ReturnPlan { failures: 0, not_before: Some(earliest) };
            }
            State::Returned(_) => {
                let not_before = connected_at + WAIT_MIN.saturating_mul(2_u32.saturating_pow(record.failures)).min(WAIT_MAX);
                *record =
                    Record { failures: record.failures.saturating_add(1), state: State::CameBack { not_before, seen_at: now } };
                not_before
            }
            State::CameBack { not_before, .. } => {
                record.state = State::CameBack { not_before, seen_at: now };
                not_before.max(earliest)
            }
        };
        ReturnPlan { failures: record.failures, not_before: Some(not_before) }
    }

    pub(super) fn record_return(&mut self, guest: Guest, attempt: Return) {
        let failures = self.0.get(&guest).map_or(0, |record| record.failures);
        self.0.insert(guest, Record { failures, state: State::Returned(attempt) });
    }

    /// Forgets the guests whose preferred node has changed its `Condition` since they were sent back. If they reconnect here,
    /// that does not count as a failure.
    pub(super) fn excuse(&mut self, condition_of: impl Fn(NodeId) -> Condition) {
        self.0.retain(|_, record| match record.state {
            State::Returned(attempt) => condition_of(attempt.to) == attempt.condition,
            State::CameBack { .. } => true,
        });
    }

    /// Removes expired records. Call this after all open connections have been observed.
    pub(super) fn forget_old(&mut self, now: Instant) {
        self.0.retain(|_, record| match record.state {
            State::Returned(Return { at, .. }) => now <= at + DIAL_TIME,
            State::CameBack { seen_at, .. } => now <= seen_at + MEMORY,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn guest(address: u8) -> Guest {
        Guest { key: NodePublic::default(), address: [192, 0, 2, address].into(), ideal_node: "a-1".into() }
    }

    /// Sends the guest back when it is due, and lets it reconnect after `away`. Returns the time of the reconnect.
    fn return_once(backoff: &mut Backoff, connected_at: Instant, away: Duration) -> Instant {
        let due = backoff.observe(&guest(1), connected_at, connected_at).not_before.expect("a time");
        backoff.observe(&guest(1), connected_at, due);
        backoff.forget_old(due);
        backoff.record_return(guest(1), Return { at: due, to: NodeId(1), condition: (Availability::Open, true) });
        due + away
    }

    #[test]
    fn a_client_behind_a_firewall_is_disconnected_ever_more_rarely() {
        let (mut backoff, start) = (Backoff::default(), Instant::now());
        let mut connected_at = start;
        let mut returns = Vec::new();
        while connected_at < start + 86_400 * SECOND {
            connected_at = return_once(&mut backoff, connected_at, Duration::ZERO);
            returns.push((connected_at - start).as_secs());
        }
        assert_eq!(returns[..5], [3, 33, 93, 213, 453]);
        assert_eq!(returns.len(), 20, "on the first day");

        assert_eq!(backoff.observe(&guest(1), connected_at, connected_at).failures, 20);
        let elsewhere = backoff.observe(&guest(2), connected_at, connected_at);
        assert_eq!(elsewhere, ReturnPlan { failures: 0, not_before: Some(connected_at + FIRST_WAIT) });
    }

    #[test]
    fn a_return_that_works_ends_the_backoff() {
        let mut backoff = Backoff::default();
        let came_back = return_once(&mut backoff, Instant::now(), 2 * SECOND);
        let next_blip = return_once(&mut backoff, came_back, DIAL_TIME + SECOND);
        let plan = backoff.observe(&guest(1), next_blip, next_blip);
        assert_eq!(plan, ReturnPlan { failures: 0, not_before: Some(next_blip + FIRST_WAIT) });
    }

    #[test]
    fn coming_back_from_a_node_that_has_just_closed_is_no_failure() {
        let (open, closed) = (Availability::Open, Availability::Closed);
        for (condition, failures) in [((open, true), 2), ((closed, true), 0), ((open, false), 0)] {
            let mut backoff = Backoff::default();
            let firewalled = return_once(&mut backoff, Instant::now(), SECOND);
            let came_back = return_once(&mut backoff, firewalled, 8 * SECOND);
            backoff.excuse(|_| condition);
            assert_eq!(backoff.observe(&guest(1), came_back, came_back).failures, failures);
        }
    }

    #[test]
    fn a_connection_that_is_still_closing_is_no_failure() {
        let (mut backoff, start) = (Backoff::default(), Instant::now());
        let returned_at = return_once(&mut backoff, start, Duration::ZERO);
        let plan = backoff.observe(&guest(1), start, returned_at + SECOND);
        assert_eq!(plan, ReturnPlan { failures: 0, not_before: Some(returned_at + DIAL_TIME) });
    }

    #[test]
    fn a_guest_that_has_left_is_forgotten() {
        for (comes_back, kept_for) in [(false, DIAL_TIME), (true, MEMORY)] {
            let mut backoff = Backoff::default();
            let at = return_once(&mut backoff, Instant::now(), Duration::ZERO);
            if comes_back {
                backoff.observe(&guest(1), at, at);
            }
            backoff.forget_old(at + kept_for);
            assert_eq!(backoff.0.len(), 1);
            backoff.forget_old(at + kept_for + SECOND);
            assert!(backoff.0.is_empty());
        }
    }
}
