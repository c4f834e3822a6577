//! A protocol's access to the fleet: presence claims, and streams to other nodes.

use std::sync::Arc;

use causeway_control::presence::{Candidate, OwnerLog, PresenceView, Validity};
use causeway_proto::id::NodeId;
use causeway_proto::presence::{ClaimKey, Rank};

use crate::base::lifecycle::clock::wall_clock_us;
use crate::dataplane::mesh::streams::Streams;

/// Claims keys, finds the node that holds a key, and opens streams to other nodes. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Fleet {
    /// This node's claims.
    pub claims: OwnerLog,
    /// The claims of all nodes.
    pub view: Arc<PresenceView>,
    /// Opens byte streams.
    pub streams: Arc<Streams>,
}

impl Fleet {
    /// Claims a key for this node. `None` if the node cannot make claims yet.
    pub(crate) fn claim(&self, key: ClaimKey) -> Option<Rank> {
        let claimed = self.claims.claim(key, false, wall_clock_us());
        claimed
            .inspect_err(|why| tracing::debug!(?key, %why, "failed to claim a key; it is reachable through this node only"))
            .ok()
    }

    /// Releases this claim. A newer claim on the same key is unaffected.
    pub(crate) fn release(&self, key: ClaimKey, rank: Rank) {
        self.claims.release(key, rank, false);
    }

    /// Returns the winning claim on `key` if another node holds it: see [`elsewhere`].
    pub(crate) fn elsewhere(&self, key: &ClaimKey) -> Option<Rank> {
        elsewhere(key, &self.view)
    }

    /// The other reachable nodes: those of this region, and then the rest.
    #[must_use]
    pub(crate) fn others(&self) -> [Vec<NodeId>; 2] {
        let (owners, own) = (self.view.owners(), self.view.own());
        let region = owners.iter().find(|owner| owner.node == own).and_then(|owner| owner.region);
        let heard = owners.iter().filter(|owner| owner.node != own && owner.validity.is_heard());
        let (near, far): (Vec<_>, Vec<_>) = heard.partition(|owner| owner.region == region);
        [near, far].map(|nodes| nodes.into_iter().map(|owner| owner.node).collect())
    }
}

/// The rank of the winning claim on `key`, if another node holds it. `None` if the key is on this node or unclaimed.
///
/// The newest claim wins, as it does within a node. However, the claim of a node whose heartbeat is overdue wins only if there is
/// no other.
pub(crate) fn elsewhere(key: &ClaimKey, view: &PresenceView) -> Option<Rank> {
    let claims = view.claims(key);
    let newest =
        claims.iter().filter(|claim| claim.is_usable()).max_by_key(|claim| (claim.validity != Validity::Late, claim.rank));
    newest.filter(|Candidate { node, .. }| *node != view.own()).map(|claim| claim.rank)
}

#[cfg(test)]
impl Fleet {
    /// A fleet that consists of a single node.
    pub(crate) fn alone(tasks: &crate::base::lifecycle::tasks::Tasks) -> Self {
        use causeway_control::identity::{FleetTrust, NodeKey};
        use causeway_control::{MeshTls, NodeSet};
        use causeway_proto::key::MeshKey;
        use tokio::runtime::Handle;
        use tokio::sync::watch;

        use crate::dataplane::mesh::streams::StreamParts;
        use crate::testing::LoneNode;

        let LoneNode { id, view, log, .. } = LoneNode::default();
        log.allow_all_spaces();
        let trust = FleetTrust::new(&MeshKey::generate(), None);
        let parts = StreamParts {
            tls: Arc::new(MeshTls::new(trust, NodeKey::from_seed(&[1; 32]))),
            nodes: watch::channel(Arc::new(NodeSet::new(id, []))).1,
            packet: Handle::current(),
            cancel: tasks.cancel.clone(),
        };
        Self { claims: log, view, streams: Streams::new(parts) }
    }
}
