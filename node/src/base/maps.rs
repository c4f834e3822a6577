//! Returns the memory of a table after a peak.

use std::collections::HashMap;
use std::hash::Hash;

/// Shrinks a map that is at most an eighth full. The cost per removal is constant on average.
pub(crate) fn shrink_if_sparse<K: Eq + Hash, V>(map: &mut HashMap<K, V>) {
    if map.len() <= map.capacity() / 8 {
        map.shrink_to(2 * map.len());
    }
}
