//! What both a node and the CLI derive from the fleet's status.

use crate::wire::v1;

impl v1::ClusterStatus {
    /// How many more voters may fail before the quorum is lost.
    #[doc(hidden)]
    #[must_use]
    pub fn failure_tolerance(&self) -> usize {
        let available = self.voters.len().saturating_sub(self.voters_unreachable.len());
        if self.quorum { available.saturating_sub(self.voters.len() / 2 + 1) } else { 0 }
    }
}
