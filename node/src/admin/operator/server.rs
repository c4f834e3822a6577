//! The gRPC server for operators. They connect to a Unix socket guarded by file permissions, or with mutual TLS under the operator
//! CA. Both lead to the same services (`threat-model.md` section 4.6).

mod access;
mod authorize;
mod caller;
mod connection;
mod limits;
mod port;
mod roles;
mod socket;

use std::io;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use causeway_control::AUDIT_TARGET;
pub(crate) use causeway_control::identity::Role;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::transport::Server;

use crate::base::lifecycle::tasks::grace_over;
use crate::base::telemetry::grpc::TraceLayer;
use crate::server::listener::metrics::IngressMetrics;
use crate::server::listener::refusal::RefusalReason;
use authorize::AuthorizeLayer;
pub(crate) use caller::Caller;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use caller::fuzz;
use connection::Connection;
use limits::{CALLS_MAX, Limits};
pub(crate) use port::OperatorPort;
pub(crate) use socket::{OperatorSocket, SocketError};

/// Accepted connections that wait for the server.
const ACCEPT_QUEUE: usize = 32;

/// HTTP/2 streams of one connection. A client would queue further calls without an error, so this is above [`CALLS_MAX`].
const STREAMS_MAX: u32 = 2 * CALLS_MAX as u32;

/// Bytes of a request's header list.
const HEADER_LIST_MAX: u32 = 16 * 1024;

/// HTTP/2 ping of an idle connection, and how long its answer may take.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// The metric label of both the socket and the port.
pub(crate) const LABEL: &str = "operator";

/// The gRPC server behind both the socket and the port.
pub(crate) struct OperatorServer {
    connections: mpsc::Sender<io::Result<Connection>>,
    limits: Arc<Limits>,
    metrics: IngressMetrics,
}

impl std::fmt::Debug for OperatorServer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OperatorServer").finish_non_exhaustive()
    }
}

impl OperatorServer {
    /// Returns the server, and the future that must be run to serve its connections.
    pub(crate) fn new(
        routes: Routes,
        metrics: IngressMetrics,
        cancel: CancellationToken,
        hurry: CancellationToken,
    ) -> (Arc<Self>, impl Future<Output = ()> + Send) {
        let (connections, incoming) = mpsc::channel(ACCEPT_QUEUE);
        let limits = Arc::new(Limits::new());
        let server = Self { connections, limits: Arc::clone(&limits), metrics };
        let serve = Server::builder()
            .max_concurrent_streams(STREAMS_MAX)
            .http2_max_header_list_size(HEADER_LIST_MAX)
            .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
            .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
            .layer(TraceLayer::STARTS)
            .layer(AuthorizeLayer { limits })
            .add_routes(routes)
            .serve_with_incoming_shutdown(ReceiverStream::new(incoming), cancel.clone().cancelled_owned());
        let run = async move {
            tokio::select! {
                ended = serve => if let Err(error) = ended {
                    tracing::error!(%error, "the operator server stopped");
                },
                () = grace_over(cancel, hurry) => {}
            }
        };
        (Arc::new(server), run)
    }

    async fn serve(&self, connection: Connection) {
        if self.connections.send(Ok(connection)).await.is_err() {
            self.metrics.refused(LABEL, RefusalReason::Shutdown);
        }
    }
}
