//! Prepares a node's restart, for rollouts and changed configurations. The node decides whether a drain helps its clients.

use causeway_proto::id::NodeId;
use causeway_rpc::wire::v1;
use semver::Version;
use tokio::time::Instant;
use tonic::Code;

use super::drain;
use crate::base::failure::Failure;
use crate::base::output::note;
use crate::client::api::Operator;

/// The first release in which a node can take the maintenance lease without draining for any reason, not only for a rollout.
const ANY_LEASE_RELEASE: (u64, u64) = (0, 5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Method {
    Drain,
    Restart,
    /// Restart without the maintenance lease, because the node's release can take it only together with a drain.
    RestartWithoutLease,
}

/// Takes the node's lease, for which it waits until `deadline`, and drains the node if that is better for its clients.
pub(crate) async fn prepare(
    operator: &mut Operator,
    name: &str,
    node: NodeId,
    drain: v1::Drain,
    deadline: Instant,
) -> Result<(), Failure> {
    let method = choose(operator, node, drain.reason().is_rollout()).await?;
    if method != Method::Drain {
        note(&format!(
            "{name} serves until it restarts, and its clients then reconnect: no other node could take them all as quickly"
        ));
    }
    if method == Method::RestartWithoutLease {
        return Ok(());
    }
    let drain = v1::Drain { keep_serving: method == Method::Restart, ..drain };
    match drain::begin(operator, name, &node.to_string(), drain, deadline).await {
        Ok(_) if method == Method::Restart => Ok(()),
        Ok(status) => drain::follow(operator, name, status).await.map(drop),
        Err(refused) if refused.code() == Code::Unimplemented => {
            note(&format!(
                "{name} is not drained, so its clients move when it stops: it, or the connected node, runs a release without \
                 drain support"
            ));
            Ok(())
        }
        Err(refused) => Err(refused.into()),
    }
}

async fn choose(operator: &mut Operator, node: NodeId, is_rollout: bool) -> Result<Method, Failure> {
    let state = match operator.dependents(node).await {
        Err(status) if status.code() == Code::Unimplemented => return Ok(Method::Drain),
        state => state?,
    };
    let can_move = state.dependents.as_ref().and_then(|dependents| dependents.can_move);
    if state.stage() != v1::DrainStage::Serving || can_move == Some(true) {
        return Ok(Method::Drain);
    }
    if can_move == Some(false) && is_rollout {
        return Ok(Method::Restart);
    }
    let fleet = operator.cluster_status().await?;
    let own = fleet.nodes.iter().filter_map(|summary| summary.node.as_ref()).find(|record| record.node_id == node.0);
    Ok(match own {
        // Releases before 0.4.0 do not report whether their clients can move, so drain if the region has another available node.
        Some(own) if can_move.is_none() && has_neighbour(&fleet, own) => Method::Drain,
        Some(own) if Version::parse(&own.version).is_ok_and(|own| (own.major, own.minor) >= ANY_LEASE_RELEASE) => Method::Restart,
        _ => Method::RestartWithoutLease,
    })
}

fn has_neighbour(fleet: &v1::ClusterStatus, own: &v1::NodeRecord) -> bool {
    let region = |record: &v1::NodeRecord| record.region.as_ref().map(|region| region.id);
    let open = fleet.nodes.iter().filter(|other| other.availability_in_any_release().takes_clients());
    open.filter_map(|other| other.node.as_ref()).any(|other| other.node_id != own.node_id && region(other) == region(own))
}
