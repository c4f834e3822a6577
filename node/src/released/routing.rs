//! [`RoutingService`] as a service of `causeway_rpc::v1`.

use causeway_proto::id::NodeId;
use causeway_rpc::v1::routing_server::{Routing, RoutingServer};
use causeway_rpc::{MalformedMessage, v1, wire};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use tonic::{Request, Response, Status};

use crate::dataplane::router::Router;
use crate::dataplane::router::explain::{Explanation, RoutingService};

/// The path of a packet.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Way {
    /// The hops, as far as they are known.
    pub hops: Vec<v1::ExplainResponse>,
    /// The node that did not report its hop, if the path is incomplete.
    pub unanswered: Option<v1::Unanswered>,
}

impl RoutingService {
    /// The service, to be added to the routes of the mesh port.
    #[must_use]
    pub fn server(self) -> RoutingServer<Self> {
        RoutingServer::new(self)
    }

    /// The path of a packet from node `origin`, up to the first node that does not answer.
    ///
    /// # Errors
    /// The request is malformed.
    pub async fn explain_from(&self, origin: NodeId, question: v1::ExplainRequest) -> Result<Way, Status> {
        let Explanation { hops, unanswered } = self.explain_path(origin, question.into()).await?;
        Ok(Way { hops: hops.into_iter().map(Into::into).collect(), unanswered: unanswered.map(Into::into) })
    }
}

#[tonic::async_trait]
impl Routing for RoutingService {
    type ExplainStream = BoxStream<'static, Result<v1::ExplainStep, Status>>;

    async fn explain(&self, request: Request<v1::ExplainRequest>) -> Result<Response<Self::ExplainStream>, Status> {
        let response = wire::v1::routing_server::Routing::explain(self, request.map(Into::into)).await?;
        Ok(response.map(|steps| steps.map_ok(v1::ExplainStep::from).boxed()))
    }
}

impl Router {
    /// Explains the next hop of a packet at this node.
    ///
    /// # Errors
    /// [`MalformedMessage`] naming the field.
    pub fn explain_request(&self, request: &v1::ExplainRequest) -> Result<v1::ExplainResponse, MalformedMessage> {
        self.explain_hop(&request.clone().into()).map(Into::into)
    }
}
