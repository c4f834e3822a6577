//! Keeps a node that is only cut off from the mesh from being evicted as a dead one.

use causeway_control::AdminError;
use causeway_proto::id::NodeId;
use causeway_rpc::v1::Availability;

use super::OperatorParts;
use crate::admin::prober::Probes;

/// Fails if `node` is unreachable from here, but serves clients or may be the last that does.
pub(super) async fn check_not_isolated(parts: &OperatorParts, node: &str) -> Result<(), AdminError> {
    let is_connected = |id: NodeId| id == parts.status.own() || parts.view.hears(id);
    let Some(id) = parts.admin.find(node).ok().filter(|id| !is_connected(*id)) else { return Ok(()) };
    let (nodes, availabilities) = (parts.nodes(), parts.status.availabilities());
    let address = nodes.get(id).map(|entry| &entry.record.mesh_addr);
    if nodes.iter().any(|other| is_connected(other.id()) && Some(&other.record.mesh_addr) == address) {
        // The node's successor is running on the same server.
        return Ok(());
    }
    let region = nodes.get(id).map(|entry| entry.region_id());
    let (near, far): (Vec<_>, Vec<_>) =
        nodes.iter().filter(|other| is_connected(other.id())).partition(|other| Some(other.region_id()) == region);
    let others = if near.is_empty() { far } else { near };
    let fails = |other: NodeId| matches!(availabilities.get(&other), Some(Availability::Failing | Availability::NotAdmitting));
    let reason = if others.iter().all(|other| fails(other.id())) {
        "it may still serve clients, which cannot use the nodes that would take over. Repair those"
    } else if parts.handles.get::<Probes>().unwrap_or_default().serves_in_isolation(id).await {
        "it is running and accepts logins. Repair the connection, stop that node"
    } else {
        return Ok(());
    };
    Err(AdminError::Refused(format!(
        "node `{}` is unreachable at its mesh port, but {reason}, or run `causeway node evict {id} --even-if-alive`",
        parts.name_of(node)
    )))
}
