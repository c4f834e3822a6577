//! The keys that operators have admitted for `causeway doctor --speed`. They are kept only in memory.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use causeway_proto::key::NodePublic;
use parking_lot::Mutex;

const LIFETIME_MIN: Duration = Duration::from_secs(30);
const LIFETIME_PER_SERVER: Duration = Duration::from_secs(10);
const LIFETIME_MAX: Duration = Duration::from_secs(600);

/// The most keys that are admitted at once. A further key replaces the oldest.
const KEYS_MAX: usize = 16;

/// Each key, with the time at which its admission expires.
#[derive(Debug, Default)]
pub(crate) struct Doctors(Mutex<VecDeque<(NodePublic, Instant)>>);

impl Doctors {
    /// Admits `key` for long enough to measure `servers` servers in turn.
    pub(crate) fn admit(&self, key: NodePublic, servers: u32, now: Instant) {
        let mut keys = self.0.lock();
        keys.truncate(KEYS_MAX - 1);
        keys.push_front((key, now + LIFETIME_MAX.min(LIFETIME_MIN + LIFETIME_PER_SERVER * servers)));
    }

    pub(crate) fn is_admitted(&self, key: &NodePublic, now: Instant) -> bool {
        self.0.lock().iter().any(|(admitted, until)| admitted == key && now < *until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_admission_is_for_one_key_and_ends() {
        let doctors = Doctors::default();
        let [key, other] = [1, 2].map(|byte| NodePublic::from_bytes([byte; 32]));
        let now = Instant::now();
        doctors.admit(key, 3, now);
        assert!(doctors.is_admitted(&key, now) && !doctors.is_admitted(&other, now));
        assert!(!doctors.is_admitted(&key, now + Duration::from_secs(60)));
        for _ in 0..KEYS_MAX {
            doctors.admit(other, u32::MAX, now);
        }
        assert!(!doctors.is_admitted(&key, now) && !doctors.is_admitted(&other, now + LIFETIME_MAX));
    }
}
