//! Whether a node is drained before its restart. That helps only clients that find another node at once.

use causeway_rpc::wire::v1;
use tonic::Code;

use super::order::Next;
use crate::base::failure::Failure;
use crate::client::api::Operator;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Method {
    Drain,
    Restart,
    /// Before 0.4.0, only a drain takes a lease. The rollout's lock and its check of the fleet's health remain.
    RestartWithoutLease,
}

impl Method {
    pub(super) async fn choose(operator: &mut Operator, node: &Next) -> Result<Self, Failure> {
        let state = match operator.dependents(node.node).await {
            Err(status) if status.code() == Code::Unimplemented => return Ok(Self::Drain),
            state => state?,
        };
        if state.stage() != v1::DrainStage::Serving {
            return Ok(Self::Drain);
        }
        Ok(match state.dependents.and_then(|dependents| dependents.can_move) {
            Some(true) => Self::Drain,
            Some(false) => Self::Restart,
            None if has_neighbour(&operator.cluster_status().await?, node) => Self::Drain,
            None => Self::RestartWithoutLease,
        })
    }

    pub(super) const fn why_no_drain(self) -> Option<&'static str> {
        match self {
            Self::Drain => None,
            Self::Restart => Some("no other node could take them all as quickly"),
            Self::RestartWithoutLease => Some("its region has no other working node"),
        }
    }
}

fn has_neighbour(status: &v1::ClusterStatus, node: &Next) -> bool {
    let mut working = status.nodes.iter().filter(|other| other.heard && !other.unusable).filter_map(|other| other.node.as_ref());
    working.any(|other| other.node_id != node.node.0 && other.region.as_ref().is_some_and(|region| region.code == node.region))
}
