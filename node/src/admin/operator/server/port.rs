//! The TCP port of the operator API. Callers authenticate by mutual TLS, with a certificate from the fleet's operator CA.

use std::fmt::Display;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use causeway_control::identity::Role;
use causeway_control::{MeshTls, Status as ControlStatus};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{Acceptor, NoServerSessionStorage};
use rustls::sign::SingleCertAndKey;
use rustls::{ServerConfig, SignatureScheme};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio_rustls::LazyConfigAcceptor;

use super::access::{Access, verifier};
use super::caller::Caller;
use super::connection::Connection;
use super::limits::Holder;
use super::{LABEL, OperatorServer};
use crate::base::lifecycle::runtimes::adopt;
use crate::base::lifecycle::tasks::Tasks;
use crate::dataplane::limits::connections::Refusal;
use crate::server::listener::refusal::RefusalReason;

/// How long a TLS handshake may take.
const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(5);

/// How long a refused caller gets to read the alert.
const LINGER: Duration = Duration::from_millis(500);

/// Handles the connections of the operator TCP listener.
#[derive(Clone, Debug)]
pub(crate) struct OperatorPort {
    /// The gRPC server that receives the authenticated connections.
    pub server: Arc<OperatorServer>,
    /// The node's own certificate.
    pub tls: Arc<MeshTls>,
    /// Provides the operator CAs.
    pub status: ControlStatus,
    /// The runtime on which handshakes run.
    pub runtime: Handle,
    /// Tracks the handshake tasks, and cancels them when the node shuts down.
    pub tasks: Tasks,
}

impl OperatorPort {
    /// Runs the TLS handshake of an accepted socket in a new task, and then passes the connection to the gRPC server.
    pub(crate) fn take(&self, socket: std::net::TcpStream, remote: SocketAddr) {
        let Ok(socket) = adopt(&self.runtime, socket) else {
            return self.server.metrics.refused(LABEL, RefusalReason::Reactor);
        };
        let (port, handshake) = (self.clone(), self.server.limits.handshakes.begin(remote.ip()));
        let accept = async move {
            let accepted = handshake.run_until_cancelled(port.accept(socket, remote)).await;
            // Cancelling the token marks the handshake as finished, which frees its slot. If the token was cancelled earlier, a
            // newer handshake has evicted this one, and `accepted` is `None`.
            handshake.cancel();
            match accepted.unwrap_or(Err(RefusalReason::HandshakeQueue)) {
                Ok(connection) => port.server.serve(connection).await,
                Err(reason) => port.server.metrics.refused(LABEL, reason),
            }
        };
        self.tasks.spawn_on(&self.runtime, self.tasks.cancel.clone().run_until_cancelled_owned(accept));
    }

    async fn accept(&self, socket: TcpStream, remote: SocketAddr) -> Result<Connection, RefusalReason> {
        let verifier = verifier(&self.status.operator_cas()).inspect_err(|reason| self.log_refusal(remote, &reason.label()))?;
        let handshake = async {
            let start = LazyConfigAcceptor::new(Acceptor::default(), socket).await?;
            let ecdsa_only = !start.client_hello().signature_schemes().contains(&SignatureScheme::ED25519);
            let config = Arc::new(self.tls_config(verifier, ecdsa_only).map_err(io::Error::other)?);
            let (error, mut socket) = match start.into_stream(config).into_fallible().await {
                Ok(stream) => return Ok(stream),
                Err(failed) => failed,
            };
            // Closing with the caller's first request unread would reset the connection, and hide the alert that says why.
            drop(tokio::time::timeout(LINGER, tokio::io::copy(&mut socket, &mut tokio::io::sink())).await);
            Err(error)
        };
        let handshake = tokio::time::timeout(HANDSHAKE_DEADLINE, handshake).await.map_err(|_| RefusalReason::TlsTimeout)?;
        let stream = handshake.map_err(|error| {
            // Log only TLS errors. Other errors come from connections that only check whether the port is open.
            if error.kind() == io::ErrorKind::InvalidData {
                self.log_refusal(remote, &error);
            }
            RefusalReason::TlsFailed
        })?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let (certificate, intermediates) = chain.split_first().ok_or(RefusalReason::NoRole)?;
        let (role, name) = Role::in_certificate(certificate).ok_or_else(|| {
            self.log_refusal(remote, &"the certificate's Organization must be `viewer` or `operator`");
            RefusalReason::NoRole
        })?;
        let caller = Caller { role, local: false, who: format!("certificate {name:?} from {remote}").into() };
        let holder = Holder::of(certificate).ok_or(RefusalReason::NoRole)?;
        let permit = self.server.limits.admit_connection(holder, role).ok_or(Refusal::Total)?;
        // A connection over its certificate's limit counts as refused, but is still served briefly, so that its calls fail with
        // the reason.
        if permit.refusal.is_some() {
            self.server.metrics.refused(LABEL, Refusal::Total.into());
        }
        let access = Access::new(certificate, intermediates, self.status.clone(), permit);
        Ok(Connection::remote(stream, caller, access))
    }

    fn log_refusal(&self, remote: SocketAddr, error: &dyn Display) {
        if self.server.limits.may_log_refusal() {
            tracing::info!(%remote, %error, "refused an operator connection");
        } else {
            tracing::debug!(%remote, %error, "refused an operator connection");
        }
    }

    /// Builds the TLS 1.3 configuration for one connection, because the node's certificate and the operator CAs may have changed
    /// since the last one.
    fn tls_config(&self, verifier: Arc<dyn ClientCertVerifier>, ecdsa_only: bool) -> Result<ServerConfig, rustls::Error> {
        let certificate = Arc::new(SingleCertAndKey::from(self.tls.server_certificate(ecdsa_only)));
        let mut config = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(certificate);
        config.alpn_protocols = vec![b"h2".to_vec()];
        config.send_tls13_tickets = 0;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        Ok(config)
    }
}
