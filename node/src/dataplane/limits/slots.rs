//! Concurrency limits per key, and the address prefixes that serve as keys.

use std::collections::HashMap;
use std::hash::Hash;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use parking_lot::Mutex;

/// The prefix that per-source limits apply to: an IPv4 address, or an IPv6 /64.
pub(crate) fn source_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from(u128::from(address) & !u128::from(u64::MAX)).into(),
        address @ IpAddr::V4(_) => address,
    }
}

/// A larger prefix that one party may control: an IPv4 /24, or an IPv6 /48.
pub(crate) fn network_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(address) => Ipv4Addr::from(u32::from(address) & !0xff).into(),
        IpAddr::V6(address) => Ipv6Addr::from(u128::from(address) >> 80 << 80).into(),
    }
}

/// The number of slots in use per key. Keys without any use no memory. Clones share the counts.
#[derive(Clone, Debug)]
pub(crate) struct Slots<K>(Arc<Mutex<HashMap<K, usize>>>);

impl<K> Default for Slots<K> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<K: Copy + Eq + Hash> Slots<K> {
    /// Takes a slot, unless `key` already has `max`.
    #[must_use]
    pub(crate) fn enter(&self, key: K, max: usize) -> Option<Slot<K>> {
        let mut slots = self.0.lock();
        let inside = slots.get(&key).copied().unwrap_or_default();
        if inside >= max {
            return None;
        }
        slots.insert(key, inside + 1);
        Some(Slot { slots: self.clone(), key })
    }
}

/// A slot in use. Dropping it frees the slot.
#[derive(Debug)]
pub(crate) struct Slot<K: Copy + Eq + Hash> {
    slots: Slots<K>,
    key: K,
}

impl<K: Copy + Eq + Hash> Drop for Slot<K> {
    fn drop(&mut self) {
        let mut slots = self.slots.0.lock();
        if let Some(inside) = slots.get_mut(&self.key) {
            *inside -= 1;
            if *inside == 0 {
                slots.remove(&self.key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_grouped_by_who_may_have_them() {
        let grouped = |address: &str| {
            let address = address.parse().expect("an address");
            [source_of(address), network_of(address)].map(|group| group.to_string())
        };
        assert_eq!(grouped("192.0.2.77"), ["192.0.2.77", "192.0.2.0"]);
        assert_eq!(grouped("::ffff:192.0.2.77"), ["192.0.2.77", "192.0.2.0"]);
        assert_eq!(grouped("2001:db8:1:2:3::4"), ["2001:db8:1:2::", "2001:db8:1::"]);
    }

    #[test]
    fn a_key_has_its_places_whoever_else_is_inside_and_leaves_nothing_behind() {
        let slots = Slots::default();
        let (first, second) = (slots.enter("a", 2), slots.enter("a", 2));
        assert!(first.is_some() && second.is_some() && slots.enter("a", 2).is_none());
        let other = slots.enter("b", 1);
        assert!(other.is_some());
        drop(first);
        assert!(slots.enter("a", 2).is_some());
        drop((second, other));
        assert!(slots.0.lock().is_empty());
    }
}
