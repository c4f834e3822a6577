//! The dropped packets of one connection.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use super::DropReason;

/// Packets by [`DropReason`]. Allocates at the first drop, because most connections have none.
#[derive(Debug, Default)]
pub(crate) struct DropCounts(OnceLock<Box<[AtomicU64; DropReason::ALL.len()]>>);

impl DropCounts {
    pub(crate) fn add(&self, reason: DropReason, packets: u64) {
        self.0.get_or_init(Box::default)[reason as usize].fetch_add(packets, Ordering::Relaxed);
    }

    /// The reasons that have occurred, by their metric labels.
    pub(crate) fn by_label(&self) -> BTreeMap<String, u64> {
        let counts = self.0.get().into_iter().flat_map(|counts| counts.iter().map(|count| count.load(Ordering::Relaxed)));
        let all = DropReason::ALL.into_iter().map(DropReason::label).zip(counts);
        all.filter(|(_, count)| *count > 0).map(|(reason, count)| (reason.to_owned(), count)).collect()
    }
}
