//! The gRPC server for operators. They connect to a Unix socket guarded by file permissions, or with mutual TLS under the operator
//! CA. Both lead to the same services (`threat-model.md` section 4.6).

mod access;
mod authorize;
mod caller;
mod connection;
mod port;
mod roles;
mod socket;

use std::io;
use std::sync::Arc;
use std::time::Duration;

pub use causeway_control::AUDIT_TARGET;
pub use causeway_control::identity::Role;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::transport::Server;

use crate::base::lifecycle::tasks::grace_over;
use crate::base::telemetry::grpc::TraceLayer;
use crate::dataplane::limits::connections::Refusal;
use crate::server::listener::metrics::IngressMetrics;
use crate::server::listener::refusal::RefusalReason;
use authorize::AuthorizeLayer;
pub use caller::Caller;
use connection::Connection;
pub use port::OperatorPort;
pub use socket::{OperatorSocket, SocketError};

// As named in release 96b31bc.
pub use OperatorServer as OperatorDoor;

/// Connections of operators, and requests at the same time on each.
const CONNECTIONS_MAX: usize = 32;
const STREAMS_MAX: u32 = 16;

/// Bytes of a request's header list.
const HEADER_LIST_MAX: u32 = 16 * 1024;

/// HTTP/2 ping of an idle connection, and how long its answer may take.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// The label of both in metrics.
pub const LABEL: &str = "operator";

/// The gRPC server behind both.
pub struct OperatorServer {
    connections: mpsc::Sender<io::Result<Connection>>,
    places: Arc<Semaphore>,
    handshakes: Arc<Semaphore>,
    metrics: IngressMetrics,
}

impl std::fmt::Debug for OperatorServer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OperatorServer").finish_non_exhaustive()
    }
}

impl OperatorServer {
    /// What takes connections, and what must be run for it.
    pub fn new(
        routes: Routes,
        metrics: IngressMetrics,
        cancel: CancellationToken,
    ) -> (Arc<Self>, impl Future<Output = ()> + Send) {
        Self::with_hurry(routes, metrics, cancel, CancellationToken::new())
    }

    pub(crate) fn with_hurry(
        routes: Routes,
        metrics: IngressMetrics,
        cancel: CancellationToken,
        hurry: CancellationToken,
    ) -> (Arc<Self>, impl Future<Output = ()> + Send) {
        let (connections, incoming) = mpsc::channel(CONNECTIONS_MAX);
        let places = || Arc::new(Semaphore::new(CONNECTIONS_MAX));
        let server = Self { connections, places: places(), handshakes: places(), metrics };
        let serve = Server::builder()
            .max_concurrent_streams(STREAMS_MAX)
            .concurrency_limit_per_connection(STREAMS_MAX as usize)
            .http2_max_header_list_size(HEADER_LIST_MAX)
            .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
            .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
            .layer(AuthorizeLayer::new())
            .layer(TraceLayer::STARTS)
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

    async fn serve(&self, mut connection: Connection) {
        let Ok(place) = Arc::clone(&self.places).try_acquire_owned() else {
            return self.metrics.refused(LABEL, RefusalReason::Limit(Refusal::Total));
        };
        connection.place = Some(place);
        if self.connections.send(Ok(connection)).await.is_err() {
            self.metrics.refused(LABEL, RefusalReason::Shutdown);
        }
    }
}
