//! The liveness state of a connection whose key is also claimed elsewhere. No I/O; the time is an argument.
//!
//! A client that changes networks leaves behind a dead connection that was active a moment ago. So when another node claims the
//! key, the local connection is pinged, and only a byte received after that proves it live. Packets are held meanwhile. A
//! connection that stays silent too long is *suspect* until any byte arrives, and is used only if no other claim remains. The
//! state belongs to the connection, so it cannot race with a reconnect.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use causeway_proto::time::whole_ms;

/// A connection that has been idle for longer becomes suspect as soon as another claim appears.
pub(crate) const PROOF_AGE_MAX: Duration = Duration::from_secs(3);

/// How long a connection has to answer a liveness check.
pub const ANSWER_TIME: Duration = Duration::from_millis(1_500);

/// While its key is also claimed elsewhere, a connection that is sent packets is pinged after this much silence.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(1);

/// For this long after an answer, further claims do not hold the connection's packets. So a node that claims the key repeatedly
/// cannot divert them.
pub(crate) const ANSWER_COUNTS_FOR: Duration = Duration::from_secs(10);

/// State: the connection is considered live.
const PROVEN: u8 = 0;
/// State: a liveness check is pending.
const ASKED: u8 = 1;
/// State: the connection has been silent for too long.
const SUSPECT: u8 = 2;

/// The value of `answered_ms` before the first answer.
const NEVER: u64 = u64::MAX;

/// How a newer claim on another node affects a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Doubt {
    /// Ping it, and hold its packets until it answers.
    Waits,
    /// Ping it, and keep delivering, because it answered recently.
    Trusted,
    /// It is suspect: packets go to the other claim until it answers.
    Suspect,
    /// A liveness check is already pending.
    Asked,
}

/// The liveness state of one connection.
#[derive(Debug)]
pub(crate) struct Proof {
    since: Instant,
    /// Milliseconds from `since` to the last received byte.
    heard_ms: AtomicU64,
    /// Milliseconds from `since` to the last ping, and to the last answer.
    asked_ms: AtomicU64,
    answered_ms: AtomicU64,
    state: AtomicU8,
    /// The key is claimed elsewhere too.
    is_contested: AtomicBool,
}

impl Proof {
    /// The state of a connection that has just logged in.
    #[must_use]
    pub(crate) const fn new(now: Instant) -> Self {
        Self {
            since: now,
            heard_ms: AtomicU64::new(0),
            asked_ms: AtomicU64::new(0),
            answered_ms: AtomicU64::new(NEVER),
            state: AtomicU8::new(PROVEN),
            is_contested: AtomicBool::new(false),
        }
    }

    /// Records received bytes.
    #[cfg(test)]
    pub(crate) fn heard(&self, now: Instant) {
        self.heard_and_settled(now);
    }

    /// Records received bytes. Returns true if they prove the connection live again, so that held packets may be written.
    pub(super) fn heard_and_settled(&self, now: Instant) -> bool {
        let now_ms = self.age_ms(now);
        self.heard_ms.store(now_ms, Ordering::Relaxed);
        // Load before swapping, so that the cache line stays shared while nothing changes.
        if self.state.load(Ordering::Acquire) == PROVEN || now_ms < self.asked_ms.load(Ordering::Relaxed) {
            return false;
        }
        self.answered_ms.store(now_ms, Ordering::Relaxed);
        self.state.swap(PROVEN, Ordering::AcqRel) != PROVEN
    }

    /// Records another claim of the key, of any age. Returns true if the connection became suspect and must be probed.
    pub(crate) fn challenge(&self, now: Instant) -> bool {
        self.set_contested(true);
        let suspect = self.silent_for(now) > PROOF_AGE_MAX;
        if suspect {
            self.suspect(now);
        }
        suspect
    }

    /// Marks the connection suspect until a byte arrives.
    pub(crate) fn suspect(&self, now: Instant) {
        self.asked_ms.store(self.age_ms(now), Ordering::Relaxed);
        self.state.store(SUSPECT, Ordering::Release);
    }

    /// Decides how a newer claim of the key affects the connection.
    pub(crate) fn doubt(&self, now: Instant) -> Doubt {
        match self.state.load(Ordering::Acquire) {
            PROVEN if self.has_answered_lately(now) => Doubt::Trusted,
            PROVEN => Doubt::Waits,
            ASKED => Doubt::Asked,
            _ => Doubt::Suspect,
        }
    }

    /// Starts a liveness check. Returns false if one is pending or has failed.
    pub(crate) fn ask(&self, now: Instant) -> bool {
        let before = self.asked_ms.swap(self.age_ms(now), Ordering::Relaxed);
        let asked = self.state.compare_exchange(PROVEN, ASKED, Ordering::AcqRel, Ordering::Acquire).is_ok();
        if !asked {
            self.asked_ms.store(before, Ordering::Relaxed);
        }
        asked
    }

    /// Whether to start a liveness check before delivering a packet. `has_newer`: the key has a newer local connection.
    #[must_use]
    pub(crate) fn must_ask(&self, has_newer: bool, now: impl FnOnce() -> Instant) -> bool {
        (has_newer || self.is_contested.load(Ordering::Relaxed))
            && self.state.load(Ordering::Relaxed) == PROVEN
            && self.silent_for(now()) >= SILENCE_MAX
    }

    /// Fails the pending check if its deadline has passed. Returns true if the connection became suspect.
    pub(crate) fn expire(&self, now: Instant) -> bool {
        let waited = self.age_ms(now).saturating_sub(self.asked_ms.load(Ordering::Relaxed));
        u128::from(waited) >= ANSWER_TIME.as_millis()
            && self.state.compare_exchange(ASKED, SUSPECT, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }

    /// The deadline of the last liveness check.
    #[must_use]
    pub(crate) fn answer_due(&self) -> Instant {
        self.since + Duration::from_millis(self.asked_ms.load(Ordering::Relaxed)) + ANSWER_TIME
    }

    /// Whether a liveness check is pending.
    #[must_use]
    pub(crate) fn is_asked(&self) -> bool {
        self.state.load(Ordering::Acquire) == ASKED
    }

    /// Whether packets may be delivered here although another claim exists.
    #[must_use]
    pub(crate) fn is_proven(&self) -> bool {
        self.state.load(Ordering::Relaxed) != SUSPECT
    }

    /// Records whether the key is also claimed elsewhere.
    pub(crate) fn set_contested(&self, is_contested: bool) {
        self.is_contested.store(is_contested, Ordering::Relaxed);
    }

    /// Whether a byte arrived at `at` or later, to the millisecond.
    #[must_use]
    pub(crate) fn is_heard_since(&self, at: Instant) -> bool {
        self.heard_ms.load(Ordering::Relaxed) >= self.age_ms(at)
    }

    fn silent_for(&self, now: Instant) -> Duration {
        Duration::from_millis(self.age_ms(now).saturating_sub(self.heard_ms.load(Ordering::Relaxed)))
    }

    fn has_answered_lately(&self, now: Instant) -> bool {
        let answered_ms = self.answered_ms.load(Ordering::Relaxed);
        answered_ms != NEVER && u128::from(self.age_ms(now).saturating_sub(answered_ms)) < ANSWER_COUNTS_FOR.as_millis()
    }

    fn age_ms(&self, now: Instant) -> u64 {
        whole_ms(now.saturating_duration_since(self.since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proof() -> (Proof, impl Fn(u64) -> Instant) {
        let start = Instant::now();
        (Proof::new(start), move |ms| start + Duration::from_millis(ms))
    }

    #[test]
    fn who_was_silent_for_three_seconds_is_suspect_at_any_claim_and_any_byte_ends_suspicion() {
        let (proof, at) = proof();
        assert!(!proof.challenge(at(3_000)), "login is a byte");
        assert!(proof.is_proven());
        assert!(proof.challenge(at(4_000)));
        assert!(!proof.is_proven() && proof.doubt(at(4_000)) == Doubt::Suspect);
        assert!(proof.challenge(at(5_000)), "each new claim probes again");
        assert!(proof.heard_and_settled(at(6_000)) && proof.is_proven());
        assert!(!proof.challenge(at(9_000)) && proof.challenge(at(10_000)));
        assert!(proof.is_heard_since(at(6_000)) && !proof.is_heard_since(at(7_000)));
    }

    #[test]
    fn only_a_byte_after_the_question_answers_it_and_without_one_the_connection_is_suspect() {
        let (proof, at) = proof();
        proof.heard(at(100));
        assert_eq!(proof.doubt(at(101)), Doubt::Waits, "a byte just before the newer claim proves nothing");
        assert!(proof.ask(at(101)) && proof.is_asked() && proof.is_proven());
        assert!(!proof.heard_and_settled(at(100)), "read before, noted late");
        assert_eq!(proof.doubt(at(102)), Doubt::Asked);
        assert!(!proof.ask(at(1_000)) && !proof.expire(at(1_600)), "asked once, with time to answer");
        assert!(proof.expire(at(1_601)) && !proof.is_proven() && !proof.expire(at(9_000)));
        assert!(
            proof.heard_and_settled(at(2_000)) && proof.is_proven() && !proof.heard_and_settled(at(2_001)),
            "it was only slow"
        );
    }

    #[test]
    fn who_has_answered_is_trusted_at_the_next_claims() {
        let (proof, at) = proof();
        assert!(proof.ask(at(100)) && proof.heard_and_settled(at(150)));
        assert_eq!([200, 10_149, 10_150].map(|ms| proof.doubt(at(ms))), [Doubt::Trusted, Doubt::Trusted, Doubt::Waits]);
    }

    #[test]
    fn while_the_key_is_claimed_elsewhere_too_a_silent_receiver_is_asked_again() {
        let (proof, at) = proof();
        let must_ask = |ms| proof.must_ask(false, || at(ms));
        assert!(!must_ask(60_000) && proof.must_ask(true, || at(60_000)), "nobody else has the key");
        proof.set_contested(true);
        assert!(!must_ask(999) && must_ask(1_000));
        assert!(proof.ask(at(1_000)) && !must_ask(9_000), "asked already");
        assert!(proof.heard_and_settled(at(1_050)) && !must_ask(2_049) && must_ask(2_050));
    }
}
