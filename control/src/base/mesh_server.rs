//! Serves gRPC on accepted node-to-node connections, telling each request who the peer is.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, Stream, StreamExt};
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::transport::Server;

use crate::base::identity::{MeshStream, MeshTls, PeerIdentity, PeerStream};
use crate::base::peers::{CONNECTION_WINDOW, KEEPALIVE_TIMEOUT, STREAM_WINDOW};

/// Interval between the server's HTTP/2 pings. The dialling side detects failures, so these pings only free dead connections and
/// keep idle ones in the state tables of firewalls.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(25);

/// Maximum number of concurrent streams, and therefore requests, per connection.
pub const STREAMS_MAX: u32 = 256;
/// Maximum size of a request's header list, in bytes.
pub const HEADER_LIST_MAX: u32 = 16 << 10;

/// Serves `routes` on every connection of `incoming`; each request carries its [`PeerIdentity`] in its extensions. A connection ends
/// when `tls` learns that its peer is evicted.
///
/// Returns when `incoming` ends or `cancel` fires, once the requests under way are done.
///
/// # Errors
/// The transport's, which do not happen with an infallible `incoming`.
pub async fn serve(
    incoming: impl Stream<Item = (MeshStream, PeerIdentity)> + Send,
    routes: Routes,
    tls: Arc<MeshTls>,
    cancel: CancellationToken,
) -> Result<(), tonic::transport::Error> {
    serve_peers(incoming.map(move |(stream, peer)| PeerStream::new(stream, peer, Arc::clone(&tls))).boxed(), routes, cancel).await
}

/// Serves `routes` on the `incoming` connections. The future is boxed so that the HTTP/2 server is compiled only once, in this
/// crate.
#[inline(never)]
pub(crate) fn serve_peers(
    incoming: BoxStream<'_, PeerStream>,
    routes: Routes,
    cancel: CancellationToken,
) -> BoxFuture<'_, Result<(), tonic::transport::Error>> {
    Server::builder()
        .max_concurrent_streams(STREAMS_MAX)
        .concurrency_limit_per_connection(STREAMS_MAX as usize)
        .load_shed(true)
        .http2_max_header_list_size(HEADER_LIST_MAX)
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .add_routes(routes)
        .serve_with_incoming_shutdown(incoming.map(Ok::<_, Infallible>), cancel.cancelled_owned())
        .boxed()
}
