//! The bounded map that the admission caches use.

use std::collections::HashMap;
use std::hash::Hash;

/// Maximum cached decisions of each kind. Each generation holds half, which just fits a hash table of 65,536 slots: the table
/// would double in size once more than 7/8 full.
pub(super) const CACHED_MAX: usize = 114_688;

/// A bounded map that evicts entries that have not been used recently. It keeps two generations, and drops the older
/// one as a whole.
#[derive(Debug)]
pub(super) struct Generations<K, V> {
    pub(super) recent: HashMap<K, V>,
    pub(super) older: HashMap<K, V>,
    max: usize,
}

impl<K: Hash + Eq + Copy, V: Copy> Generations<K, V> {
    pub(super) fn with_max(max: usize) -> Self {
        Self { recent: HashMap::new(), older: HashMap::new(), max }
    }

    pub(super) fn find(&mut self, key: &K) -> Option<V> {
        if let Some(value) = self.recent.get(key) {
            return Some(*value);
        }
        let value = self.older.remove(key)?;
        self.insert(*key, value);
        Some(value)
    }

    pub(super) fn insert(&mut self, key: K, value: V) {
        self.older.remove(&key);
        self.recent.insert(key, value);
        if self.recent.len() >= self.max.div_ceil(2) {
            std::mem::swap(&mut self.older, &mut self.recent);
            self.recent.clear();
        }
    }

    pub(super) fn remove(&mut self, key: &K) {
        self.recent.remove(key);
        self.older.remove(key);
    }
}
