//! The released names of presence and watch methods that have been renamed.

use std::sync::Arc;

use causeway_proto::id::{Epoch, NodeId};

use crate::base::level::HeardLevels;
use crate::presence::PresenceView;
use crate::watch::Follower;

impl PresenceView {
    /// The former name of [`Self::sweep_needed`].
    #[deprecated(since = "0.3.0", note = "renamed to `sweep_needed`")]
    pub async fn changed_owners(&self) {
        self.sweep_needed().await;
    }

    /// The former name of [`Self::sweep`].
    #[deprecated(since = "0.3.0", note = "renamed to `sweep`")]
    pub fn tell_changed_owners(&self) {
        self.sweep();
    }

    /// The former name of [`Self::mark_late`].
    #[deprecated(since = "0.3.0", note = "renamed to `mark_late`")]
    pub fn is_late(&self, node: NodeId, epoch: Epoch) {
        self.mark_late(node, epoch);
    }
}

impl Follower {
    /// The former name of [`Self::with_levels`].
    #[deprecated(since = "0.3.0", note = "renamed to `with_levels`")]
    #[must_use]
    pub fn telling_levels(self, levels: Arc<HeardLevels>) -> Self {
        self.with_levels(levels)
    }
}
