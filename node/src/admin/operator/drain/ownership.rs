//! Tracks who started this node's drain, and which rollout holds the lock. Both live in memory, as the drain itself
//! does.

use std::time::Instant;

use causeway_rpc::reason::Reason;
use causeway_rpc::v1;

#[derive(Debug)]
pub(super) struct Ownership {
    drain_id: u64,
    why: String,
    who: String,
    /// The drain was started by a rollout that held the lock.
    by_rollout: bool,
    /// The rollout's lock, with the time of its last renewal.
    lock: Option<(v1::RolloutLock, Instant)>,
}

impl Ownership {
    pub(super) fn new() -> Self {
        Self { drain_id: rand::random(), why: String::new(), who: String::new(), by_rollout: false, lock: None }
    }

    pub(super) const fn drain_id(&self) -> u64 {
        self.drain_id
    }

    /// Records that `who` asks for a drain. A drain that is under way keeps its owner.
    pub(super) fn drain_requested(&mut self, who: &str, reason: Reason<'_>, is_serving: bool, now: Instant) {
        if is_serving {
            let by_rollout = reason.is_rollout() && self.holder(now).is_some();
            *self = Self { why: reason.encode(), who: who.to_owned(), by_rollout, lock: self.lock.take(), ..Self::new() };
        } else if reason.is_permanent() {
            self.by_rollout = false;
        }
    }

    /// Whether the drain with the reason `why` belongs to a rollout that is no longer running.
    pub(super) fn is_abandoned(&self, why: &str, now: Instant) -> bool {
        self.by_rollout && self.why == why && self.holder(now).is_none()
    }

    /// Takes or renews the lock, unless another rollout holds it.
    pub(super) fn lock(&mut self, lock: v1::RolloutLock, now: Instant) {
        if self.holder(now).is_none_or(|holder| holder.id == lock.id) {
            self.lock = Some((lock, now));
        }
    }

    pub(super) fn unlock(&mut self, id: u64) {
        self.lock.take_if(|(holder, _)| holder.id == id);
    }

    /// The details of the drain with the reason `why`.
    pub(super) fn details(&self, why: &str, now: Instant) -> v1::MaintenanceDetails {
        v1::MaintenanceDetails {
            // Name the operator only if the reason matches: of two simultaneous requests, the one recorded last may not be the
            // one that started the drain.
            drained_by: if self.why == why { self.who.clone() } else { String::new() },
            drain_id: self.drain_id,
            rollout: self.holder(now).cloned(),
            never_member: false,
        }
    }

    pub(super) fn holder(&self, now: Instant) -> Option<&v1::RolloutLock> {
        self.lock.as_ref().filter(|(_, renewed)| now < *renewed + v1::RolloutLock::TTL).map(|(lock, _)| lock)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lock(id: u64) -> v1::RolloutLock {
        v1::RolloutLock { id, ..Default::default() }
    }

    #[test]
    fn the_lock_has_one_holder_until_it_is_released_or_expires() {
        let (mut state, start) = (Ownership::new(), Instant::now());
        let (renewed, expired) = (start + v1::RolloutLock::TTL / 2, start + v1::RolloutLock::TTL * 3 / 2);
        state.lock(lock(1), start);
        state.lock(lock(1), renewed);
        state.unlock(2);
        state.lock(lock(2), start + v1::RolloutLock::TTL);
        assert_eq!(state.holder(start + v1::RolloutLock::TTL), Some(&lock(1)));
        state.lock(lock(2), expired);
        assert_eq!(state.holder(expired), Some(&lock(2)));
        state.unlock(2);
        assert_eq!(state.holder(expired), None);
    }

    #[test]
    fn only_the_drain_of_a_rollout_that_lost_the_lock_is_abandoned() {
        let (mut state, start, why) = (Ownership::new(), Instant::now(), Reason::Rollout("2").encode());
        let rollout = Reason::Rollout("2");
        let later = start + v1::RolloutLock::TTL;
        state.drain_requested("alice", rollout, true, start);
        assert!(!state.is_abandoned(&why, later), "an older CLI takes no lock, and may still be running");
        let first = state.drain_id();
        state.lock(lock(1), start);
        state.drain_requested("bob", rollout, true, start);
        state.drain_requested("carol", Reason::Maintenance("a new disk"), false, start);
        assert_ne!(state.drain_id(), first);
        assert_eq!(state.details(&why, start).drained_by, "bob");
        assert!(!state.is_abandoned(&why, start) && state.is_abandoned(&why, later));
        state.drain_requested("carol", Reason::Leave, false, later);
        assert!(!state.is_abandoned(&why, later), "the node is leaving");
    }
}
