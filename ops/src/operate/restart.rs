//! Prepares a node's restart, for rollouts and changed configurations. The node decides whether a drain helps its clients.

use causeway_proto::id::NodeId;
use causeway_rpc::v1;
use tokio::time::Instant;

use super::drain;
use crate::base::failure::Failure;
use crate::base::output::note;
use crate::client::api::Operator;

/// Takes the node's lease, for which it waits until `deadline`, and drains the node if that is better for its clients.
pub(crate) async fn prepare(
    operator: &mut Operator,
    name: &str,
    node: NodeId,
    drain: v1::Drain,
    deadline: Instant,
) -> Result<(), Failure> {
    let state = operator.dependents(node).await?;
    let can_move = state.dependents.as_ref().and_then(|dependents| dependents.can_move);
    let keep_serving = state.stage() == v1::DrainStage::Serving && can_move != Some(true);
    if keep_serving {
        note(&format!(
            "{name} serves until it restarts, and its clients then reconnect: no other node could take them all as quickly"
        ));
    }
    let status = drain::begin(operator, name, &node.to_string(), v1::Drain { keep_serving, ..drain }, deadline).await?;
    if keep_serving { Ok(()) } else { drain::follow(operator, name, status).await.map(drop) }
}
