//! Signatures of release 92525fd that use the types of `causeway_rpc::v1`: status, watch and routing.
#![allow(deprecated, dead_code, reason = "only has to compile")]

use causeway_control::Status;
use causeway_control::watch::WatchService;
use causeway_node::router::Router;
use causeway_node::router::explain::{RoutingService, Way};
use causeway_proto::id::NodeId;
use causeway_rpc::v1::routing_server::{Routing, RoutingServer};
use causeway_rpc::v1::watch_server::{Watch, WatchServer};
use causeway_rpc::{MalformedMessage, v1};

const _: fn(&Status) -> v1::ClusterStatus = Status::cluster;
const _: fn(&Status) -> Vec<v1::NodeSummary> = Status::nodes;
const _: fn(&Status) -> Vec<v1::RegionSummary> = Status::regions;
const _: fn(&Status) -> v1::RaftStatus = Status::raft;
const _: fn(&Status) -> Vec<v1::PeerStatus> = Status::peers;
const _: fn(&Status, &v1::Drain) -> bool = Status::is_ordered;
const _: fn(&Status, &v1::SignedOrder) -> Option<String> = Status::signer;
const _: fn(WatchService) -> WatchServer<WatchService> = WatchService::into_server;
const _: fn(RoutingService) -> RoutingServer<RoutingService> = RoutingService::server;
const _: fn(&Router, &v1::ExplainRequest) -> Result<v1::ExplainResponse, MalformedMessage> = Router::explain_request;

fn services(watch: WatchService, routing: RoutingService) -> (impl Watch, impl Routing) {
    (watch, routing)
}

async fn raft(status: &Status) -> v1::RaftStatus {
    status.raft_with_leader().await
}

async fn path(routing: &RoutingService) -> Result<(Vec<v1::ExplainResponse>, Option<v1::Unanswered>), tonic::Status> {
    let Way { hops, unanswered } = routing.explain_from(NodeId(1), v1::ExplainRequest::default()).await?;
    Ok((hops, unanswered))
}
