//! The limit on open files, and the budget within it that the clients of all protocols share.

use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors reserved for everything other than clients: logs, Raft, mesh links, listeners, operators.
const RESERVED: u64 = 256;

/// How many descriptors clients may use, and how many they do use. These are global, because the limit applies to the whole
/// process, even if it embeds several nodes.
static BUDGET: AtomicUsize = AtomicUsize::new(usize::MAX);
static IN_USE: AtomicUsize = AtomicUsize::new(0);

/// One file descriptor of the clients' budget. Dropping it returns it.
#[derive(Debug)]
pub(crate) struct Descriptor(());

impl Descriptor {
    /// Returns `None` if the budget is used up.
    pub(crate) fn reserve() -> Option<Self> {
        let budget = BUDGET.load(Ordering::Relaxed);
        IN_USE
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |used| (used < budget).then_some(used + 1))
            .ok()
            .map(|_| Self(()))
    }

    /// Returns how many are in use, and the budget.
    pub(crate) fn occupancy() -> (usize, usize) {
        (IN_USE.load(Ordering::Relaxed), BUDGET.load(Ordering::Relaxed))
    }
}

impl Drop for Descriptor {
    fn drop(&mut self) {
        IN_USE.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Raises the soft limit to the hard one, and returns how many clients fit under it.
#[must_use]
pub(crate) fn clients_max(wanted: usize) -> usize {
    let limits = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limits.maximum, maximum: limits.maximum };
    let current = match setrlimit(Resource::Nofile, raised) {
        Ok(()) => limits.maximum,
        Err(_) => limits.current,
    };
    BUDGET.store(fit(usize::MAX, current), Ordering::Relaxed);
    fit(wanted, current)
}

/// How many of the `wanted` clients fit within `descriptors`, where `None` means no limit. The result is at least 1.
fn fit(wanted: usize, descriptors: Option<u64>) -> usize {
    // If the limit is too low for the full reserve, clients still get half of it.
    let room = descriptors.map(|descriptors| descriptors.saturating_sub(RESERVED).max(descriptors / 2));
    room.and_then(|room| usize::try_from(room).ok()).map_or(wanted, |room| room.min(wanted)).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_leave_room_for_everything_else() {
        assert_eq!(fit(50_000, None), 50_000);
        assert_eq!(fit(50_000, Some(1_048_576)), 50_000);
        assert_eq!(fit(50_000, Some(1024)), 768);
        assert_eq!(fit(50_000, Some(64)), 32);
        assert_eq!(fit(50_000, Some(0)), 1);
    }
}
