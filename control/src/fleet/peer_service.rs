//! The gRPC service of `peer.proto`: health reports, the check for a previous process, and relayed claims.

use std::sync::Arc;

use causeway_proto::id::NodeId;
use causeway_rpc::wire::peer::peer_server::{Peer, PeerServer};
use causeway_rpc::wire::peer::{FindPredecessorRequest, Predecessor, PullClaimsRequest, PulledClaims, Reports};
use tonic::{Request, Response, Status};

use super::{Fleet, now, relay};
use crate::base::identity::PeerIdentity;
use crate::base::peers::MESSAGE_SIZE_MAX;
use crate::fleet::verdict::Reach;

/// Maximum size of a request. It fits the reports of all nodes of the largest fleet, each with a failure for every other node.
const REQUEST_SIZE_MAX: usize = 2 << 20;

#[derive(Debug)]
pub(crate) struct PeerService(Arc<Fleet>);

impl PeerService {
    pub(crate) fn server(fleet: Arc<Fleet>) -> PeerServer<Self> {
        PeerServer::new(Self(fleet)).max_decoding_message_size(REQUEST_SIZE_MAX).max_encoding_message_size(MESSAGE_SIZE_MAX)
    }
}

fn caller<T>(request: &Request<T>) -> Result<NodeId, Status> {
    let peer = request.extensions().get::<PeerIdentity>();
    peer.map(|peer| peer.node_id).ok_or_else(|| Status::unauthenticated("the connection has no peer identity"))
}

impl Peer for PeerService {
    async fn exchange(&self, request: Request<Reports>) -> Result<Response<Reports>, Status> {
        let caller = caller(&request)?;
        // Like changes and proposals, reports count only from nodes that this one knows.
        if self.0.directory.nodes().get(caller).is_some() {
            self.0.take_reports(request.into_inner().reports);
        }
        Ok(Response::new(self.0.reports_for(caller)))
    }

    async fn find_predecessor(&self, request: Request<FindPredecessorRequest>) -> Result<Response<Predecessor>, Status> {
        let caller = caller(&request)?;
        let sequence = self.0.reports.of(caller, now()).map_or(0, |known| known.sequence);
        Ok(Response::new(Predecessor { reachable: self.0.reach(caller) >= Reach::Indirect, sequence }))
    }

    async fn pull_claims(&self, request: Request<PullClaimsRequest>) -> Result<Response<PulledClaims>, Status> {
        caller(&request)?;
        self.0.check_presence_reader(&request)?;
        relay::answer(&self.0, request.into_inner()).await.map(Response::new)
    }
}
