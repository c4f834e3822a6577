//! Traces the nodes that a packet would pass through, with the reason for each hop.

use causeway_rpc::convert::node_public;
use causeway_rpc::v1;
use tonic::Status;

use super::presence::with_node_name;
use super::{NetworksService, OperatorParts};
use crate::admin::monitor::{MonitorService, Origin, Start};
use crate::dataplane::router::explain::{Explanation, RoutingService};

/// Follows a packet from the connection that `src` uses for `dst` to its end.
pub(super) async fn trace(parts: &OperatorParts, request: &v1::TraceRequest) -> Result<v1::TraceResponse, Status> {
    let src = node_public("src", &request.src)?;
    let dst = node_public("dst", &request.dst)?;
    let monitor = parts.handles.get::<MonitorService>().ok_or_else(|| Status::unavailable("the node is starting"))?;
    let Start { origin, why: start } = monitor.start_of_path(src, dst).await?;
    let origin = match origin {
        Origin::Node(node) => node,
        Origin::Nowhere => return Ok(v1::TraceResponse { start, ..v1::TraceResponse::default() }),
        Origin::Unknown(node) => {
            let why = "this node cannot query it over the mesh; run the trace there too".to_owned();
            let unanswered = Some(v1::Unanswered { node_id: node.0, why });
            return Ok(v1::TraceResponse { start, unanswered, ..v1::TraceResponse::default() });
        }
    };
    let question = v1::ExplainRequest { src: request.src.clone(), dst: request.dst.clone(), ..v1::ExplainRequest::default() };
    let routing = RoutingService::new(parts.router.clone(), parts.peers.clone());
    let Explanation { mut hops, unanswered } = routing.explain_path(origin, question).await?;
    for hop in &mut hops {
        hop.why = with_node_name(std::mem::take(&mut hop.why), &parts.nodes());
    }
    if let (Some(last), Some(networks)) =
        (hops.last_mut().filter(|hop| hop.action == "deliver"), parts.handles.get::<NetworksService>())
        && let Some([from, to]) = networks.isolation([src, dst]).await
    {
        let (action, reason) = (v1::HopAction::Drop, v1::DropReason::UnknownDest);
        (last.action, last.hop_action, last.drop_reason, last.dropped) =
            (action.word(), action.into(), reason.word(), reason.into());
        last.why = format!("the sender is in the network {from}, which is isolated from the receiver's network {to}");
    }
    let delivered = unanswered.is_none() && hops.last().is_some_and(|hop| hop.action == "deliver");
    Ok(v1::TraceResponse { delivered, hops, unanswered, start })
}
