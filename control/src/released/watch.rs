//! [`WatchService`] as a service of `causeway_rpc::v1`.

use std::pin::Pin;

use causeway_rpc::v1::watch_server::{Watch, WatchServer};
use causeway_rpc::{v1, wire};
use futures::{Stream, StreamExt, TryStreamExt};
use tonic::{Request, Response, Status};

use crate::watch::{WATCH_MESSAGE_SIZE_MAX, WatchService};

impl WatchService {
    /// The gRPC service, for the mesh server's routes.
    #[must_use]
    pub fn into_server(self) -> WatchServer<Self> {
        WatchServer::new(self).max_decoding_message_size(WATCH_MESSAGE_SIZE_MAX).max_encoding_message_size(WATCH_MESSAGE_SIZE_MAX)
    }
}

#[tonic::async_trait]
impl Watch for WatchService {
    type FollowStream = Pin<Box<dyn Stream<Item = Result<v1::WatchMessage, Status>> + Send>>;

    async fn follow(&self, request: Request<v1::FollowRequest>) -> Result<Response<Self::FollowStream>, Status> {
        let response = wire::v1::watch_server::Watch::follow(self, request.map(Into::into)).await?;
        Ok(response.map(|messages| messages.map_ok(v1::WatchMessage::from).boxed()))
    }
}
