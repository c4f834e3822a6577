//! The server side of `Watch.Follow`: authenticates followers, and keeps one stream for each.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use causeway_proto::id::{Epoch, NodeId};
use causeway_rpc::convert;
use causeway_rpc::v1;
use causeway_rpc::v1::watch_server::{Watch, WatchServer};
use futures::Stream;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

use super::publisher::Publisher;
use super::{RefusedReason, WATCH_MESSAGE_SIZE_MAX, WatchMetrics};
use crate::base::config::WallClock;
use crate::base::identity::PeerIdentity;
use crate::base::ticker::Ticker;
use crate::base::usability::UsabilityBoard;
use crate::presence::view::Cursor;
use crate::presence::{OWNERS_MAX, OwnerLog, PresenceView};

/// Serves this node's owner log to its peers.
#[derive(Clone)]
pub(crate) struct WatchService {
    inner: Arc<Inner>,
}

struct Inner {
    log: OwnerLog,
    view: Arc<PresenceView>,
    usability: Arc<UsabilityBoard>,
    clock: WallClock,
    ticker: Ticker,
    metrics: WatchMetrics,
    cancel: CancellationToken,
    /// The open stream of each follower, with a unique stream id.
    streams: Mutex<HashMap<NodeId, (u64, CancellationToken)>>,
    next_stream: AtomicU64,
}

impl std::fmt::Debug for WatchService {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WatchService").finish_non_exhaustive()
    }
}

impl WatchService {
    /// Serves `log` until `cancel` fires. Heartbeats advertise the live peers of `view` and this node's entry in `usability`.
    /// `ticker` aligns them to the node's other periodic work.
    pub(crate) fn new(
        log: OwnerLog,
        view: Arc<PresenceView>,
        usability: Arc<UsabilityBoard>,
        clock: WallClock,
        metrics: WatchMetrics,
        cancel: CancellationToken,
        ticker: Ticker,
    ) -> Self {
        let (streams, next_stream) = (Mutex::default(), AtomicU64::new(0));
        Self { inner: Arc::new(Inner { log, view, usability, clock, ticker, metrics, cancel, streams, next_stream }) }
    }

    /// The gRPC service, for the mesh server's routes.
    pub(crate) fn into_server(self) -> WatchServer<Self> {
        WatchServer::new(self).max_decoding_message_size(WATCH_MESSAGE_SIZE_MAX).max_encoding_message_size(WATCH_MESSAGE_SIZE_MAX)
    }

    /// Checks that the follower id in the request matches the caller's certificate.
    fn identify(&self, request: &Request<v1::FollowRequest>) -> Result<NodeId, Status> {
        let Some(peer) = request.extensions().get::<PeerIdentity>() else {
            self.inner.metrics.refuse(RefusedReason::NoIdentity);
            return Err(Status::unauthenticated("no node certificate came with this call"));
        };
        let follower = NodeId(request.get_ref().follower_id);
        if follower != peer.node_id {
            self.inner.metrics.refuse(RefusedReason::WrongFollower);
            let message = format!("follower_id is {follower}, but the certificate is that of {}", peer.node_id);
            return Err(Status::permission_denied(message));
        }
        Ok(follower)
    }

    /// Registers a follower's stream and cancels its previous one, whose connection must have failed.
    fn open(&self, follower: NodeId) -> Result<OpenStream, Status> {
        let id = self.inner.next_stream.fetch_add(1, Ordering::Relaxed);
        let cancel = self.inner.cancel.child_token();
        let mut streams = self.inner.streams.lock();
        if streams.len() >= OWNERS_MAX && !streams.contains_key(&follower) {
            self.inner.metrics.refuse(RefusedReason::TooMany);
            return Err(Status::resource_exhausted(format!("{OWNERS_MAX} nodes follow already")));
        }
        if let Some((_, former)) = streams.insert(follower, (id, cancel.clone())) {
            former.cancel();
        }
        self.inner.metrics.streams_served.inc();
        Ok(OpenStream { inner: Arc::clone(&self.inner), follower, id, cancel })
    }
}

/// A stream's registration, which is removed on drop.
struct OpenStream {
    inner: Arc<Inner>,
    follower: NodeId,
    id: u64,
    cancel: CancellationToken,
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.inner.metrics.streams_served.dec();
        let mut streams = self.inner.streams.lock();
        if streams.get(&self.follower).is_some_and(|(id, _)| *id == self.id) {
            streams.remove(&self.follower);
        }
    }
}

impl Watch for WatchService {
    type FollowStream = Pin<Box<dyn Stream<Item = Result<v1::WatchMessage, Status>> + Send>>;

    async fn follow(&self, request: Request<v1::FollowRequest>) -> Result<Response<Self::FollowStream>, Status> {
        let follower = self.identify(&request)?;
        let request = request.into_inner();
        let cursor = if request.epoch == 0 {
            Cursor::default()
        } else {
            let boot_id = convert::boot_id("boot_id", &request.boot_id)
                .inspect_err(|_| self.inner.metrics.refuse(RefusedReason::Malformed))?;
            Cursor { epoch: Epoch(request.epoch), boot_id, next_seq: request.next_seq }
        };
        let own = self.inner.log.identity();
        if cursor.epoch > own.epoch {
            // Only warn. If one peer's word could stop this process, any node could stop all others, so Raft has to confirm the
            // higher epoch.
            tracing::warn!(%follower, known = %cursor.epoch, own = %own.epoch, "a peer knows a higher epoch of this node");
        }
        let open = self.open(follower)?;
        let inner = &self.inner;
        let publisher = Publisher::new(
            inner.log.clone(),
            inner.view.live_nodes(),
            &inner.usability,
            Arc::clone(&inner.clock),
            inner.ticker,
            inner.metrics.clone(),
            open.cancel.clone(),
            cursor,
            request.changes_only,
        );
        let stream = futures::stream::unfold((publisher, open), async |(mut publisher, open)| {
            let message = publisher.next().await?;
            Some((Ok(message), (publisher, open)))
        });
        Ok(Response::new(Box::pin(stream)))
    }
}
