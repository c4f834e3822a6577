//! Lets doors claim other keys than those of DERP clients once every node of the fleet knows such claims.
//!
//! A node on which a door waits for that says so in its heartbeats, and the leader raises the fleet's level.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use causeway_proto::id::NodeId;
use causeway_rpc::wire::v1;
use causeway_rpc::wire::v1::raft_command::Command as Kind;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::Fleet;
use crate::base::level::Feature;
use crate::fleet::verdict::Reach;

/// Between looks at the fleet's level, and at what keeps it from rising.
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

/// Waits until this node's doors may claim keys of all spaces, and does what the leader has to do for it.
pub(crate) async fn allow_all_spaces(fleet: Arc<Fleet>, cancel: CancellationToken) {
    let work = async {
        while !fleet.may(Feature::KeySpaces) {
            fleet.raise_level_for_doors().await;
            fleet.ticker.tick(CHECK_INTERVAL).await;
        }
        fleet.owner_log.allow_all_spaces();
    };
    cancel.run_until_cancelled(work).await;
}

impl Fleet {
    /// Whether a door waits for the fleet's level: here, or, as far as the leader knows, at another living node.
    fn doors_wait(&self) -> bool {
        let elsewhere = || self.key_spaces.0.lock().iter().any(|node| self.reach(*node) == Reach::Direct);
        self.owner_log.wants_all_spaces() || (self.consensus.is_leader() && elsewhere())
    }

    /// What keeps doors waiting, in words; `None` if none waits, or none for long.
    pub(crate) fn doors_wait_because(&self) -> Option<String> {
        let missing = || self.check_all_know(Feature::KeySpaces.level()).err();
        self.doors_wait().then(missing).flatten().map(|error| error.to_string())
    }

    async fn raise_level_for_doors(&self) {
        let feature_level = Feature::KeySpaces.level();
        if !self.doors_wait() || !self.consensus.is_leader() || self.check_all_know(feature_level).is_err() {
            return;
        }
        if let Err(error) = self.propose(Kind::RaiseLevel(v1::RaiseLevel { feature_level })).await {
            tracing::debug!(%error, "failed to raise the feature level; retrying");
        }
    }
}
