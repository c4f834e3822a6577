//! The methods of [`Status`] that use the types of `causeway_rpc::v1`.

use causeway_rpc::v1;

use crate::Status;

impl Status {
    /// Whether an operator has signed exactly this drain of this node.
    #[must_use]
    pub fn is_ordered(&self, drain: &v1::Drain) -> bool {
        self.is_drain_ordered(&drain.clone().into())
    }

    /// The fleet as this node sees it.
    #[must_use]
    pub fn cluster(&self) -> v1::ClusterStatus {
        self.cluster_status().into()
    }

    /// All nodes, sorted by name.
    #[must_use]
    pub fn nodes(&self) -> Vec<v1::NodeSummary> {
        self.node_summaries().into_iter().map(Into::into).collect()
    }

    /// All regions, sorted by ID.
    #[must_use]
    pub fn regions(&self) -> Vec<v1::RegionSummary> {
        self.region_summaries().into_iter().map(Into::into).collect()
    }

    /// This node's Raft state.
    #[must_use]
    pub fn raft(&self) -> v1::RaftStatus {
        self.raft_status().into()
    }

    /// As [`Self::raft`], with the members' progress if the leader answers in time.
    pub async fn raft_with_leader(&self) -> v1::RaftStatus {
        self.raft_status_with_leader().await.into()
    }

    /// The state of the watch stream from each other node. The caller fills in `link_up`.
    #[must_use]
    pub fn peers(&self) -> Vec<v1::PeerStatus> {
        self.peer_statuses().into_iter().map(Into::into).collect()
    }
}
