//! Rejects replayed logins: each login frame is accepted only once (`threat-model.md` section 4.2).

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};

use causeway_proto::key::NodePublic;
use parking_lot::Mutex;

/// At least this many logins are remembered. Memory is allocated as logins arrive.
const REMEMBERED_MIN: usize = 1 << 20;
/// Logins per generation of the cache. This many just fit a hash table of 131,072 slots, which would double in size once more
/// than 7/8 full.
const GENERATION_LEN: usize = 114_688;

/// The last logins of this process, as keyed hashes of (key, nonce).
#[derive(Debug)]
pub(super) struct ReplayCache {
    hasher: RandomState,
    /// Sets of login hashes, newest first. The oldest set is dropped as a whole, so no login needs a timestamp.
    generations: Mutex<Vec<HashSet<u64>>>,
    generation_len: usize,
}

impl Default for ReplayCache {
    fn default() -> Self {
        Self::new(REMEMBERED_MIN, GENERATION_LEN)
    }
}

impl ReplayCache {
    fn new(remembered_min: usize, generation_len: usize) -> Self {
        let generations = vec![HashSet::new(); remembered_min.div_ceil(generation_len) + 1];
        Self { hasher: RandomState::new(), generations: Mutex::new(generations), generation_len }
    }

    /// Records a login. Returns false if it was seen before.
    pub(super) fn is_fresh(&self, key: &NodePublic, nonce: &[u8]) -> bool {
        let hash = self.hasher.hash_one((key, nonce));
        let mut generations = self.generations.lock();
        if generations.iter().any(|generation| generation.contains(&hash)) {
            return false;
        }
        generations[0].insert(hash);
        if generations[0].len() == self.generation_len {
            generations.rotate_right(1);
            generations[0].clear();
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_is_taken_once_while_it_is_remembered() {
        let cache = ReplayCache::new(2, 1);
        let key = NodePublic::from_bytes([1; 32]);
        assert!(cache.is_fresh(&key, &[1]));
        assert!(!cache.is_fresh(&key, &[1]));
        assert!(cache.is_fresh(&NodePublic::from_bytes([2; 32]), &[1]));
        assert!(cache.is_fresh(&key, &[2]), "the third forgets the first");
        assert!(cache.is_fresh(&key, &[1]));
        assert_eq!(cache.generations.lock().iter().flatten().count(), 2);
    }

    #[test]
    fn a_change_of_generation_keeps_the_minimum() {
        let cache = ReplayCache::new(10, 4);
        let key = NodePublic::from_bytes([1; 32]);
        for login in 0..100_u8 {
            assert!(cache.is_fresh(&key, &[login]));
            assert!(!cache.is_fresh(&key, &[login.saturating_sub(9)]));
            assert!(cache.generations.lock().iter().flatten().count() < 16);
        }
    }
}
