//! Decides when to send DERP's PeerGone frame: at once after a clean disconnect, otherwise after a delay that a valid claim
//! cancels.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use causeway_proto::key::NodePublic;

/// Mean delay between the end of a key's last valid claim and PeerGone.
pub(crate) const LINGER: Duration = Duration::from_secs(2);
/// Maximum number of pending timers. Further keys are reported immediately.
pub(crate) const PENDING_MAX: usize = 65_536;

/// The pending PeerGone timer of each key that has lost its last valid claim. Performs no I/O.
#[derive(Debug, Default)]
pub struct GoneTimers {
    due: BTreeMap<NodePublic, Instant>,
    order: BTreeSet<(Instant, NodePublic)>,
}

impl GoneTimers {
    /// Handles the end of the last valid claim on `key`. `jitter`, in 0..=1, spreads the delay over 2 s ± 25 %.
    ///
    /// Returns `true` if clients must be notified now.
    #[must_use]
    pub fn handle_gone(&mut self, key: NodePublic, clean: bool, jitter: f64, now: Instant) -> bool {
        if clean || (self.due.len() >= PENDING_MAX && !self.due.contains_key(&key)) {
            self.handle_claimed(&key);
            return true;
        }
        if let Entry::Vacant(entry) = self.due.entry(key) {
            let due = now + LINGER.mul_f64(0.75 + 0.5 * jitter.clamp(0.0, 1.0));
            entry.insert(due);
            self.order.insert((due, key));
        }
        false
    }

    /// Cancels the timer of `key`, which has a valid claim again.
    pub fn handle_claimed(&mut self, key: &NodePublic) {
        if let Some(due) = self.due.remove(key) {
            self.order.remove(&(due, *key));
        }
    }

    /// Returns the keys whose timers have expired. Keys with a valid claim are omitted, even if no event cancelled their timer.
    pub fn handle_timeout(&mut self, has_valid_claim: impl Fn(&NodePublic) -> bool, now: Instant) -> Vec<NodePublic> {
        let mut gone = Vec::new();
        while let Some((due, key)) = self.order.first().copied().filter(|(due, _)| *due <= now) {
            self.order.remove(&(due, key));
            self.due.remove(&key);
            if !has_valid_claim(&key) {
                gone.push(key);
            }
        }
        gone
    }

    /// When to call [`Self::handle_timeout`] next, and the timer's name.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
        self.order.first().map(|(due, _)| (*due, "gone"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const K: NodePublic = NodePublic::from_bytes([7; 32]);

    #[test]
    fn the_notice_waits_1_5_to_2_5_s_and_is_cancelled_by_a_claim() {
        let start = Instant::now();
        for (jitter, wait_ms) in [(0.0, 1500), (0.5, 2000), (1.0, 2500), (9.0, 2500)] {
            let mut timers = GoneTimers::default();
            assert!(!timers.handle_gone(K, false, jitter, start));
            let due = start + Duration::from_millis(wait_ms);
            assert_eq!(timers.poll_timeout(), Some((due, "gone")));
            assert!(!timers.handle_gone(K, false, 1.0, start + Duration::from_secs(1)), "the first wait counts");
            assert!(timers.handle_timeout(|_| false, due - Duration::from_millis(1)).is_empty());
            assert_eq!(timers.handle_timeout(|_| false, due), [K]);
            assert_eq!(timers.poll_timeout(), None);
        }
        let mut timers = GoneTimers::default();
        assert!(!timers.handle_gone(K, false, 0.0, start));
        timers.handle_claimed(&K);
        assert!(timers.handle_timeout(|_| false, start + LINGER * 2).is_empty());
    }

    #[test]
    fn a_clean_goodbye_is_told_at_once_even_while_waiting() {
        let start = Instant::now();
        let mut timers = GoneTimers::default();
        assert!(!timers.handle_gone(K, false, 0.0, start));
        assert!(timers.handle_gone(K, true, 0.0, start));
        assert_eq!(timers.poll_timeout(), None);
    }

    #[test]
    fn a_key_with_a_valid_claim_is_never_told_whatever_events_said() {
        let start = Instant::now();
        let mut timers = GoneTimers::default();
        assert!(!timers.handle_gone(K, false, 0.0, start));
        assert!(timers.handle_timeout(|key| *key == K, start + LINGER * 2).is_empty());
    }

    #[test]
    fn waiting_keys_are_bounded() {
        let start = Instant::now();
        let mut timers = GoneTimers::default();
        for n in 0..=PENDING_MAX {
            let mut key = [0; 32];
            key[..8].copy_from_slice(&n.to_be_bytes());
            assert_eq!(timers.handle_gone(NodePublic::from_bytes(key), false, 0.0, start), n == PENDING_MAX);
        }
    }
}
