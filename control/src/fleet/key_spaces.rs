//! Enables claims on keys other than DERP client keys, once every node of the fleet supports them.
//!
//! A node on which a protocol is waiting for this feature sets a flag in its heartbeats, and the leader then raises the
//! fleet's feature level.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use causeway_proto::id::NodeId;
use causeway_rpc::v1;
use causeway_rpc::v1::raft_command::Command as Kind;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::Fleet;
use crate::base::level::Feature;
use crate::fleet::verdict::Reach;

/// Interval between checks of the fleet's feature level, and of whether it can be raised.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The nodes whose heartbeats to this one ask for [`Feature::KeySpaces`].
#[derive(Debug, Default)]
pub(super) struct KeySpaceRequests(Mutex<BTreeSet<NodeId>>);

impl KeySpaceRequests {
    /// Records whether a protocol on `node` is waiting for the feature.
    pub(super) fn set(&self, node: NodeId, is_waiting: bool) {
        let mut nodes = self.0.lock();
        if is_waiting {
            nodes.insert(node)
        } else {
            nodes.remove(&node)
        };
    }
}

/// Waits until the fleet's level allows claims in all key spaces, then enables them. On the leader, also raises the
/// level on demand.
pub(crate) async fn allow_all_spaces(fleet: Arc<Fleet>, cancel: CancellationToken) {
    let work = async {
        while !fleet.may(Feature::KeySpaces) {
            fleet.raise_level_for_key_spaces().await;
            fleet.ticker.tick(CHECK_INTERVAL).await;
        }
        fleet.owner_log.allow_all_spaces();
    };
    cancel.run_until_cancelled(work).await;
}

impl Fleet {
    /// Whether a protocol is waiting for the feature level on this node or, if this node is the leader, on another
    /// reachable node.
    fn is_key_space_wanted(&self) -> bool {
        let elsewhere = || self.key_spaces.0.lock().iter().any(|node| self.reach(*node) == Reach::Direct);
        self.owner_log.wants_all_spaces() || (self.consensus.is_leader() && elsewhere())
    }

    /// Explains why the feature level cannot be raised. `None` if no protocol is waiting, or nothing blocks the raise.
    pub(crate) fn key_space_obstacle(&self) -> Option<String> {
        let missing = || self.check_all_support(Feature::KeySpaces.level()).err();
        self.is_key_space_wanted().then(missing).flatten().map(|error| error.to_string())
    }

    async fn raise_level_for_key_spaces(&self) {
        let feature_level = Feature::KeySpaces.level();
        if !self.is_key_space_wanted() || !self.consensus.is_leader() || self.check_all_support(feature_level).is_err() {
            return;
        }
        if let Err(error) = self.propose(Kind::RaiseLevel(v1::RaiseLevel { feature_level })).await {
            tracing::debug!(%error, "failed to raise the feature level; retrying");
        }
    }
}
