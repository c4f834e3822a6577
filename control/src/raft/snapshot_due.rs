//! Decides when the log has grown enough for a new snapshot.

use super::log::Appended;

/// Tracks how much of the log the snapshots cover. It does no I/O: the caller periodically passes in the current positions.
#[derive(Debug, Default)]
pub(super) struct SnapshotDue {
    /// The bytes of the log that a snapshot already covers.
    covered_bytes: u64,
    /// The log position that the due snapshot must reach.
    until: Option<Appended>,
}

impl SnapshotDue {
    /// Whether to request a snapshot now, given the last applied index and the index of the newest snapshot.
    ///
    /// A snapshot contains only applied entries, which trail the appended ones. It therefore stays due until a snapshot includes
    /// the entries that triggered it. It may be requested repeatedly, because openraft ignores a request while it is building a
    /// snapshot.
    pub(super) fn is_to_be_taken(&mut self, appended: Appended, bytes_max: u64, applied: u64, snapshot: u64) -> bool {
        if self.until.is_none() && appended.bytes - self.covered_bytes > bytes_max {
            self.until = Some(appended);
        }
        let Some(until) = self.until else { return false };
        if snapshot >= until.index {
            (self.covered_bytes, self.until) = (until.bytes, None);
            return false;
        }
        applied >= until.index
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn appended(bytes: u64, index: u64) -> Appended {
        Appended { bytes, index }
    }

    #[test]
    fn a_snapshot_is_due_until_it_holds_what_made_it_due() {
        let mut due = SnapshotDue::default();
        assert!(!due.is_to_be_taken(appended(100, 4), 100, 4, 0), "not more than allowed");
        assert!(!due.is_to_be_taken(appended(101, 5), 100, 4, 0), "a snapshot would not hold the last entry yet");
        assert!(due.is_to_be_taken(appended(150, 7), 100, 5, 0));
        assert!(due.is_to_be_taken(appended(150, 7), 100, 7, 3), "asked for while an older one was being built");
        assert!(!due.is_to_be_taken(appended(150, 7), 100, 7, 6));
        // What was appended since it became due counts for the next one.
        assert!(!due.is_to_be_taken(appended(201, 8), 100, 8, 6));
        assert!(due.is_to_be_taken(appended(202, 9), 100, 9, 6));
        assert!(!due.is_to_be_taken(appended(202, 9), 100, 9, 9));
    }
}
