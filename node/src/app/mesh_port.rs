//! The mesh port: performs mutual TLS, and passes each connection to the handler of its ALPN protocol. gRPC is served
//! here.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use causeway_client::enrolment::is_wanted;
use causeway_control::{Alpn, MeshTls, MeshTlsError, mesh_server};
use parking_lot::Mutex;
use rustls::server::ClientHello;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

use crate::base::lifecycle::runtimes::{adopt, move_to};
use crate::base::lifecycle::tasks::{Tasks, grace_over};
use crate::dataplane::mesh::protocols::{ProtocolError, Protocols};
use crate::ingress::enrolment::responder::EnrolmentResponder;
use crate::server::listener::metrics::IngressMetrics;
use crate::server::listener::refusal::RefusalReason;

/// The most concurrent handshakes. Peers are few, and unknown connections must not crowd them out.
const HANDSHAKES_MAX: usize = 256;

/// Accepted gRPC connections that wait for the server.
const GRPC_QUEUE: usize = 64;

/// How often the same refusal of one address is logged as a warning. A refused node redials several times a second.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The most warnings in one interval.
const WARNINGS_MAX: usize = 64;

/// The label of this port in metrics.
pub(crate) const LABEL: &str = crate::server::listener::MESH;

/// The dependencies of a [`MeshPort`].
pub(crate) struct MeshPortParts {
    /// The configuration for mutual TLS.
    pub tls: Arc<MeshTls>,
    /// The gRPC services of the control plane and of the node.
    pub routes: Routes,
    /// The handlers of the other protocols.
    pub protocols: Protocols,
    /// Serves enrolment to machines that have no certificate yet.
    pub enrolment: EnrolmentResponder,
    /// Where handshakes and gRPC run.
    pub control: Handle,
    /// The runtime whose reactor owns the sockets of the other protocols.
    pub packet: Handle,
    /// Tracks and cancels the tasks that the port spawns.
    pub tasks: Tasks,
    /// The listeners' metrics.
    pub metrics: IngressMetrics,
}

impl std::fmt::Debug for MeshPortParts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MeshPortParts").field("metrics", &self.metrics).finish_non_exhaustive()
    }
}

/// The port that other nodes connect to.
pub(crate) struct MeshPort {
    parts: MeshPortParts,
    spoken: Vec<Alpn>,
    handshakes: Arc<Semaphore>,
    warnings: Mutex<RecentWarnings>,
}

impl std::fmt::Debug for MeshPort {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MeshPort").finish_non_exhaustive()
    }
}

impl MeshPort {
    /// Starts the gRPC server and opens the port.
    ///
    /// # Errors
    /// A handler for gRPC is already registered.
    pub(crate) fn open(mut parts: MeshPortParts, hurry: CancellationToken) -> Result<Arc<Self>, ProtocolError> {
        let (grpc, connections) = mpsc::channel(GRPC_QUEUE);
        let (tasks, control, metrics) = (parts.tasks.clone(), parts.control.clone(), parts.metrics.clone());
        parts.protocols.add_connections(Alpn::GRPC, move |stream, peer| {
            let (grpc, metrics) = (grpc.clone(), metrics.clone());
            // The server takes connections as fast as they are accepted, and the send fails once it has stopped.
            tasks.spawn_on(&control, async move {
                if grpc.send((stream, peer)).await.is_err() {
                    metrics.refused(LABEL, RefusalReason::Shutdown);
                }
            });
        })?;
        let cancel = parts.tasks.cancel.clone();
        let server = mesh_server::serve(ReceiverStream::new(connections), parts.routes.clone(), Arc::clone(&parts.tls), cancel);
        let cut = grace_over(parts.tasks.cancel.clone(), hurry);
        let serve = async move {
            tokio::select! {
                ended = server => if let Err(error) = ended {
                    tracing::error!(%error, "the gRPC server on the mesh port stopped");
                },
                () = cut => {}
            }
        };
        parts.tasks.spawn_on(&parts.control, serve);
        let spoken = parts.protocols.names();
        Ok(Arc::new(Self { parts, spoken, handshakes: Arc::new(Semaphore::new(HANDSHAKES_MAX)), warnings: Mutex::default() }))
    }

    /// Serves an accepted socket.
    pub(crate) fn take(self: &Arc<Self>, socket: std::net::TcpStream, remote: SocketAddr) {
        let Ok(turn) = Arc::clone(&self.handshakes).try_acquire_owned() else {
            return self.parts.metrics.refused(LABEL, RefusalReason::HandshakeQueue);
        };
        let Ok(socket) = adopt(&self.parts.control, socket) else {
            return self.parts.metrics.refused(LABEL, RefusalReason::Reactor);
        };
        let port = Arc::clone(self);
        let handshake = async move {
            let mut begun = match MeshTls::begin(socket).await {
                Ok(begun) => begun,
                Err(error) => return port.refuse(remote, &error),
            };
            if is_wanted(&begun.client_hello()) {
                drop(turn);
                if let Err(reason) = port.parts.enrolment.serve(begun, remote).await {
                    port.parts.metrics.refused(LABEL, reason);
                }
                return;
            }
            if !asks_for_grpc(&begun.client_hello()) {
                let Ok(socket) = move_to(&port.parts.packet, begun.io) else {
                    return port.parts.metrics.refused(LABEL, RefusalReason::Reactor);
                };
                begun.io = socket;
            }
            let accepted = port.parts.tls.answer(begun, &port.spoken).await;
            drop(turn);
            match accepted {
                Ok((stream, peer, alpn)) => port.parts.protocols.take(alpn, stream, peer),
                Err(error) => port.refuse(remote, &error),
            }
        };
        let cancel = self.parts.tasks.cancel.clone();
        self.parts.tasks.spawn_on(&self.parts.control, async move { cancel.run_until_cancelled(handshake).await });
    }

    fn refuse(&self, remote: SocketAddr, error: &MeshTlsError) {
        self.parts.metrics.refused(LABEL, reason(error));
        // These errors are misconfigurations that an operator must fix. Any port scanner can cause the other errors.
        let is_mistake =
            matches!(error, MeshTlsError::WrongMeshKey { .. } | MeshTlsError::NotAllowed(_) | MeshTlsError::CertificateTime);
        if is_mistake && self.warnings.lock().allow(remote.ip(), error, Instant::now()) {
            tracing::warn!(%remote, %error, "refused a node on the mesh port");
        } else {
            tracing::debug!(%remote, %error, "refused a connection on the mesh port");
        }
    }
}

/// When each refusal was last logged as a warning, by address and error.
#[derive(Default)]
struct RecentWarnings(HashMap<(IpAddr, String), Instant>);

impl RecentWarnings {
    /// Whether a warning is due, which is then recorded.
    fn allow(&mut self, address: IpAddr, error: &MeshTlsError, now: Instant) -> bool {
        self.0.retain(|_, logged| now.saturating_duration_since(*logged) < WARNING_INTERVAL);
        let key = (address, error.to_string());
        let is_due = self.0.len() < WARNINGS_MAX && !self.0.contains_key(&key);
        if is_due {
            self.0.insert(key, now);
        }
        is_due
    }
}

fn asks_for_grpc(hello: &ClientHello<'_>) -> bool {
    hello.alpn().is_some_and(|mut names| names.any(|name| name == Alpn::GRPC.0.as_bytes()))
}

const fn reason(error: &MeshTlsError) -> RefusalReason {
    match error {
        MeshTlsError::WrongMeshKey { .. } => RefusalReason::WrongMeshKey,
        MeshTlsError::WrongNode { .. } => RefusalReason::WrongNode,
        MeshTlsError::NotAllowed(_) => RefusalReason::NotAllowed,
        MeshTlsError::CertificateTime => RefusalReason::CertificateTime,
        MeshTlsError::Protocol => RefusalReason::Protocol,
        MeshTlsError::Timeout => RefusalReason::Timeout,
        _ => RefusalReason::Io,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_refusal_is_one_warning_per_interval() {
        let (mut warnings, start) = (RecentWarnings::default(), Instant::now());
        let address = |host: u8| IpAddr::from([192, 0, 2, host]);
        let wrong_key = MeshTlsError::WrongMeshKey { theirs: None, ours: String::new() };
        assert!(warnings.allow(address(1), &wrong_key, start));
        assert!(warnings.allow(address(1), &MeshTlsError::CertificateTime, start));
        assert!(!warnings.allow(address(1), &wrong_key, start + WARNING_INTERVAL / 2));

        let later = start + WARNING_INTERVAL;
        assert!(warnings.allow(address(1), &wrong_key, later));
        let others = (2..=u8::MAX).filter(|host| warnings.allow(address(*host), &wrong_key, later)).count();
        assert_eq!(others, WARNINGS_MAX - 1);
    }
}
