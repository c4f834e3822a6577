//! Counts bulk packets by size class.

use std::ops::{AddAssign, Sub};

use crate::dataplane::pump::wireguard::BulkSize;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BulkCount {
    pub(crate) all: u64,
    /// The full-size packets among them.
    pub(super) full: u64,
}

impl BulkCount {
    /// Packets without a size class do not count.
    pub(crate) const fn of(size: Option<BulkSize>, packets: usize) -> Self {
        let packets = packets as u64;
        match size {
            None => Self { all: 0, full: 0 },
            Some(BulkSize::Reduced) => Self { all: packets, full: 0 },
            Some(BulkSize::Full) => Self { all: packets, full: packets },
        }
    }

    pub(crate) const fn largest(self) -> BulkSize {
        if self.full > 0 { BulkSize::Full } else { BulkSize::Reduced }
    }
}

impl AddAssign for BulkCount {
    fn add_assign(&mut self, more: Self) {
        self.all += more.all;
        self.full += more.full;
    }
}

impl Sub for BulkCount {
    type Output = Self;

    fn sub(self, earlier: Self) -> Self {
        Self { all: self.all - earlier.all, full: self.full - earlier.full }
    }
}
