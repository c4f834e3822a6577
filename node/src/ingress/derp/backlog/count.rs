//! Counts bulk packets (tunnel data of about a full MTU) by size.

use std::ops::{AddAssign, Sub};

/// The length of a WireGuard data packet that fills Tailscale's MTU of 1,280 bytes. Video calls stay below it, as do QUIC and TCP
/// with a reduced MSS.
pub(super) const FULL_LEN: usize = 1_312;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BulkCount {
    pub(crate) all: u64,
    /// How many of `all` are full-size.
    pub(super) full: u64,
}

impl BulkCount {
    /// Counts `packets` packets of `len` bytes each.
    pub(crate) const fn new(packets: usize, len: usize) -> Self {
        let all = packets as u64;
        Self { all, full: if len >= FULL_LEN { all } else { 0 } }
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
