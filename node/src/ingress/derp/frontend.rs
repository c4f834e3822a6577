//! Takes an accepted socket through TLS and HTTP to the DERP upgrade. Each step has a limit and a deadline.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::BytesMut;
use causeway_proto::derp::upgrade::{self, RequestHead};
use causeway_proto::websocket::Handshake;
use parking_lot::Mutex;
use rustls::ProtocolVersion;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::TlsAcceptor;

use super::balancers::Balancers;
use super::{DerpServer, Opening, UpgradedStream};
use crate::base::lifecycle::descriptors::Descriptor;
use crate::base::lifecycle::tasks::{Executor, Tasks};
use crate::dataplane::limits::connections::{ConnectionGate, ConnectionLimits, Permit};
use crate::dataplane::limits::turn::Turn;
use crate::dataplane::transport::websocket::{self, WebSocketStream};
use crate::dataplane::transport::{TlsSocket, Transport};
use crate::server::certificates::challenges::ACME_TLS;
use crate::server::certificates::rejections::watch_hello;
use crate::server::certificates::{HTTP2, ServerCertificate};
use crate::server::http::response::Response;
use crate::server::http::routes::is_tunnel;
use crate::server::http::{self, Ended, Port, Site};
use crate::server::listener::acceptor::{Acceptor, Admitted};
use crate::server::listener::gate::Gate;
use crate::server::listener::metrics::IngressMetrics;
use crate::server::listener::plaintext;
use crate::server::listener::refusal::RefusalReason;
use crate::server::protocol::websocket::{Upgrade, WebSocketService};

/// A socket that waits longer than this for a handshake slot is closed before anything is read.
const HANDSHAKE_WAIT_MAX: Duration = Duration::from_secs(2);

/// How long a TLS handshake may take.
const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(5);

/// The settings and node services that a [`Frontend`] needs.
#[derive(Clone)]
pub(crate) struct FrontendParts {
    /// Accepts TLS connections with the node's current certificate.
    pub tls: TlsAcceptor,
    /// The certificate that `tls` serves.
    pub certificate: Arc<ServerCertificate>,
    /// The state from which HTTP requests are answered.
    pub site: Arc<Site>,
    /// The DERP server.
    pub derp: Arc<DerpServer>,
    /// Enforces the connection limits.
    pub gate: Arc<ConnectionGate>,
    /// Whether the node accepts new clients, on any port or tunnel.
    pub accepting: Arc<Gate>,
    /// The load balancers whose PROXY headers are trusted.
    pub balancers: Balancers,
    /// Maximum concurrent proxy connections whose client is not known yet.
    pub proxied: usize,
    /// Maximum concurrent TLS handshakes.
    pub handshakes: usize,
    /// The runtime for TLS handshakes, HTTP and logins.
    pub control: Handle,
    /// The runtime to whose reactor the sockets of tunnels move.
    pub packet: Handle,
    /// Tracks and cancels the node's tasks.
    pub tasks: Tasks,
    /// Connection metrics.
    pub metrics: IngressMetrics,
}

impl std::fmt::Debug for FrontendParts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FrontendParts").field("metrics", &self.metrics).finish_non_exhaustive()
    }
}

/// Accepts clients on the TLS port and the plain HTTP port.
pub(crate) struct Frontend {
    parts: FrontendParts,
    /// The handshake slots. Replaced when the limit changes, while running handshakes keep their permits from the old
    /// semaphore.
    handshakes: ArcSwap<Semaphore>,
    tls_acceptor: Arc<Acceptor>,
    plain_acceptor: Arc<Acceptor>,
    /// The tunnel protocols, by URL path. The references are weak to avoid a cycle: Turbo Tunnel holds this frontend in order to
    /// carry DERP.
    services: Mutex<HashMap<&'static str, Weak<dyn WebSocketService>>>,
}

impl std::fmt::Debug for Frontend {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Frontend").field("site", &self.parts.site).finish_non_exhaustive()
    }
}

impl Frontend {
    /// Creates a frontend that is ready to accept sockets.
    #[must_use]
    pub(crate) fn new(parts: FrontendParts) -> Arc<Self> {
        let handshakes = ArcSwap::from_pointee(Semaphore::new(parts.handshakes));
        let proxied = Arc::new(Semaphore::new(parts.proxied));
        let [tls_acceptor, plain_acceptor] = [Port::Derp, Port::Plain].map(|port| {
            let runtimes = [&parts.control, &parts.packet];
            Arc::new(Acceptor {
                // TLS handshakes run on the control runtime.
                reactor: parts.control.clone(),
                balancers: parts.balancers.of(port).to_vec(),
                http_proxies: parts.site.trusted_proxies.clone(),
                proxied: Arc::clone(&proxied),
                ..Acceptor::new(port.label(), Arc::clone(&parts.gate), runtimes, &parts.tasks, &parts.metrics)
            })
        });
        Arc::new(Self { parts, handshakes, tls_acceptor, plain_acceptor, services: Mutex::default() })
    }

    /// Passes WebSocket requests for `path` to `service`.
    pub(crate) fn mount(&self, path: &'static str, service: Weak<dyn WebSocketService>) {
        self.services.lock().insert(path, service);
    }

    /// Applies new limits without disturbing running handshakes.
    pub(crate) fn set_limits(&self, connections: ConnectionLimits, handshakes: usize) {
        self.parts.gate.set_limits(connections);
        self.handshakes.store(Arc::new(Semaphore::new(handshakes)));
    }

    /// The number of further connections allowed, or 0 while clients cannot use the node.
    #[must_use]
    pub(crate) fn room(&self) -> usize {
        if self.parts.site.health.lets_clients_in() { self.free_slots() } else { 0 }
    }

    /// How many clients this node can take over from a draining node. A node on standby counts its free slots too, because a
    /// drain ends the standby.
    pub(crate) fn room_for_drain(&self) -> usize {
        if self.parts.site.health.is_only_on_standby() { self.free_slots() } else { self.room() }
    }

    fn free_slots(&self) -> usize {
        let [connections, files] =
            [self.parts.gate.occupancy(), Descriptor::occupancy()].map(|(used, limit)| limit.saturating_sub(used));
        connections.min(files)
    }

    /// Serves a socket that was accepted on `port`.
    pub(crate) fn take(self: &Arc<Self>, port: Port, socket: std::net::TcpStream, remote: SocketAddr) {
        let (front, metrics) = (Arc::clone(self), self.parts.metrics.clone());
        let serve = move |socket, remote, admitted| async move {
            match port {
                Port::Derp => front.serve_tls(socket, remote, admitted).await,
                Port::Plain | Port::Metrics => front.serve_http(Port::Plain, Transport::Plain(socket), remote, admitted).await,
            }
        };
        let acceptor = if port == Port::Derp { &self.tls_acceptor } else { &self.plain_acceptor };
        acceptor.accept(socket, remote, serve, move |reason| metrics.refused(port.label(), reason));
    }

    /// Runs another protocol's `authentication` under the limits for DERP clients that have not logged in.
    pub(crate) async fn before_login<T>(&self, remote: SocketAddr, authentication: impl Future<Output = T>) -> Option<T> {
        let permit = Turn::of(&self.parts.gate, remote.ip()).ok()?.taken().await.ok()?;
        permit.evicted().run_until_cancelled(timeout(HANDSHAKE_DEADLINE, authentication)).await?.ok()
    }

    /// Serves a client whose stream arrives through a tunnel protocol, which has already handled TLS.
    pub(crate) async fn serve_tunnelled(&self, io: Transport, remote: SocketAddr) {
        let served = async {
            let permit = Turn::of(&self.parts.gate, remote.ip())?.taken().await?;
            let evicted = permit.evicted();
            tokio::select! {
                () = evicted.cancelled() => Err(RefusalReason::Evicted),
                served = self.serve_http(Port::Derp, io, remote, Admitted::Client(permit)) => served,
            }
        };
        if let Err(reason) = served.await {
            self.parts.metrics.refused(Port::Derp.label(), reason);
        }
    }

    /// Serves a connection whose upgrade `request` the embedding program answers. `io` resolves once the response has been sent.
    ///
    /// Refusals are counted in the DERP listener's metrics. A refusal that is known immediately is also returned as the error.
    pub(crate) fn adopt(
        &self,
        io: impl Future<Output = io::Result<Transport>> + Send + 'static,
        remote: SocketAddr,
        request: Option<&RequestHead>,
    ) -> Result<(), RefusalReason> {
        let (turn, descriptor) =
            self.reserve(remote).inspect_err(|reason| self.parts.metrics.refused(Port::Derp.label(), *reason))?;
        let ideal_node = request.and_then(RequestHead::ideal_node).map(ToOwned::to_owned);
        let opening = match request {
            Some(request) if request.upgrade() == Some(upgrade::Upgrade::WebSocket) => Opening::WebSocket,
            _ => Opening::FastStart,
        };
        let FrontendParts { derp, accepting, metrics, .. } = self.parts.clone();
        let serve = move |permit: Permit| async move {
            let io = timeout_at(permit.login_deadline().into(), io).await.map_err(|_| RefusalReason::HttpWriteTimeout)?;
            let mut io = io.map_err(|_| RefusalReason::HttpIo)?;
            // A drain may have begun during the wait.
            if !accepting.is_for_clients() {
                return Err(RefusalReason::Shutdown);
            }
            if opening == Opening::WebSocket {
                io = in_websocket(io, BytesMut::new())?;
            }
            derp.serve(UpgradedStream { io, buffered: BytesMut::new(), remote, opening, ideal_node, permit }).await;
            Ok(())
        };
        self.tls_acceptor
            .serve_in_turn(Ok(turn), remote, Some(descriptor), serve, move |reason| metrics.refused(Port::Derp.label(), reason));
        Ok(())
    }

    fn reserve(&self, remote: SocketAddr) -> Result<(Turn, Descriptor), RefusalReason> {
        if !self.parts.accepting.is_for_clients() {
            return Err(RefusalReason::Shutdown);
        }
        let reserved = (Turn::of(&self.parts.gate, remote.ip())?, Descriptor::reserve().ok_or(RefusalReason::OpenFiles)?);
        // While the node's health keeps clients out, its own listener is closed. Refuse the embedding program's connections too.
        if self.parts.site.health.lets_clients_in() { Ok(reserved) } else { Err(RefusalReason::NotServing) }
    }

    /// Whether the node's tasks have been cancelled.
    pub(crate) fn is_stopped(&self) -> bool {
        self.parts.tasks.cancel.is_cancelled()
    }

    async fn serve_tls(&self, socket: TcpStream, remote: SocketAddr, admitted: Admitted) -> Result<(), RefusalReason> {
        let turns = self.handshakes.load_full();
        let turn = timeout(HANDSHAKE_WAIT_MAX, turns.acquire()).await.map_err(|_| RefusalReason::HandshakeQueue)?;
        let by = (Instant::now() + HANDSHAKE_DEADLINE).min(admitted.deadline());
        let selector = self.parts.certificate.selector(&socket, remote.ip());
        let handshake = async {
            if plaintext::is_spoken(&socket).await? {
                return Err(refuse_unencrypted(socket).await);
            }
            let shared = self.parts.tls.config();
            let config = selector.as_ref().map_or_else(|| Arc::clone(shared), |selector| selector.config(shared));
            TlsSocket::accept(config, socket).await
        };
        let (handshake, is_derp_client) = watch_hello(timeout_at(by, handshake)).await;
        drop(turn);
        let outcome = match &handshake {
            Ok(Ok(_)) => "ok",
            Ok(Err(_)) => "failed",
            Err(_) => "timeout",
        };
        self.parts.metrics.tls_handshake(outcome);
        match handshake {
            // The handshake itself answers the ACME challenge (RFC 8737 section 3).
            Ok(Ok(stream)) if stream.state().alpn_protocol() == Some(ACME_TLS) => Ok(()),
            Ok(Ok(stream)) => {
                let session = stream.state();
                let _active = self.parts.metrics.tls_connection(version_label(session.protocol_version()));
                let is_http2 = session.alpn_protocol() == Some(HTTP2);
                let io = Transport::Tls(stream);
                if is_http2 {
                    return self.serve_http2(io, remote, admitted).await;
                }
                self.serve_http(Port::Derp, io, remote, admitted).await
            }
            Ok(Err(error)) => {
                match selector {
                    Some(selector) => selector.note_failed(&error),
                    None => self.parts.certificate.note_failed(&error),
                }
                if is_derp_client {
                    self.parts.certificate.note_derp_client_failed(&error, remote.ip());
                }
                tracing::debug!(%remote, %error, "TLS handshake failed");
                Err(RefusalReason::TlsFailed)
            }
            Err(_) => Err(RefusalReason::TlsTimeout),
        }
    }

    async fn serve_http2(&self, io: Transport, remote: SocketAddr, admitted: Admitted) -> Result<(), RefusalReason> {
        let executor = Executor::new(self.parts.control.clone(), self.parts.tasks.clone());
        http::http2::serve(io, Port::Derp, &self.parts.site, remote, admitted.deadline(), executor).await
    }

    async fn serve_http(&self, port: Port, io: Transport, remote: SocketAddr, admitted: Admitted) -> Result<(), RefusalReason> {
        match http::serve(io, port, &self.parts.site, remote, admitted.deadline()).await {
            Ended::Closed(None) => Ok(()),
            Ended::Closed(Some(reason)) => Err(reason),
            // Proxy connections and tunnels may have been opened before the node stopped accepting clients.
            Ended::Derp { .. } if !self.parts.accepting.is_for_clients() => Err(RefusalReason::Shutdown),
            Ended::Derp { io, buffered, head, client, websocket } => {
                let certificate = (port == Port::Derp).then_some(&*self.parts.certificate);
                if client != remote {
                    self.parts.metrics.proxied(port.label(), "forwarded_for");
                }
                if let Some(handshake) = websocket.as_ref().filter(|_| is_tunnel(&head)).cloned() {
                    if let Some(certificate) = certificate {
                        certificate.note_taken();
                    }
                    return Box::pin(self.serve_tunnel(Upgrade { io, buffered, head, handshake }, client, admitted)).await;
                }
                let permit = admitted.into_permit(client).await?;
                let ideal_node = head.ideal_node().map(ToOwned::to_owned);
                let opening = if head.fast_start() { Opening::FastStart } else { Opening::Upgrade };
                let upgraded = UpgradedStream { io, buffered, remote: client, opening, ideal_node, permit };
                match websocket {
                    Some(handshake) => Box::pin(self.serve_websocket(certificate, &handshake, upgraded)).await,
                    None => {
                        Box::pin(self.parts.derp.serve_behind(certificate, upgraded)).await;
                        Ok(())
                    }
                }
            }
        }
    }

    async fn serve_tunnel(&self, mut upgrade: Upgrade, client: SocketAddr, admitted: Admitted) -> Result<(), RefusalReason> {
        let service = self.services.lock().get(upgrade.head.path.as_str()).and_then(Weak::upgrade);
        if let Some(service) = service.filter(|service| service.is_enabled()) {
            upgrade.io = upgrade.io.moved_to(&self.parts.packet).map_err(|_| RefusalReason::Reactor)?;
            self.parts.metrics.request("tunnel", 101);
            service.take_websocket(upgrade, client, admitted.into_descriptor());
            return Ok(());
        }
        self.parts.metrics.request("tunnel", 404);
        let response = Response::error(404, "this tunnel protocol is not enabled on the DERP port");
        let answer = async {
            upgrade.io.write_all(&response.encode(false, Some("close"), (self.parts.site.clock)())).await?;
            upgrade.io.shutdown().await
        };
        timeout_at(admitted.deadline(), answer)
            .await
            .map_err(|_| RefusalReason::HttpWriteTimeout)?
            .map_err(|_| RefusalReason::HttpIo)
    }

    async fn serve_websocket(
        &self,
        certificate: Option<&ServerCertificate>,
        handshake: &Handshake,
        upgraded: UpgradedStream,
    ) -> Result<(), RefusalReason> {
        let UpgradedStream { mut io, buffered, remote, ideal_node, permit, .. } = upgraded;
        let answer = async {
            io.write_all(websocket::switching_protocols(handshake, (self.parts.site.clock)()).as_bytes()).await?;
            if handshake.speaks_derp { io.flush().await } else { websocket::refuse(&mut io).await }
        };
        let by = permit.login_deadline().into();
        timeout_at(by, answer).await.map_err(|_| RefusalReason::HttpWriteTimeout)?.map_err(|_| RefusalReason::HttpIo)?;
        if !handshake.speaks_derp {
            return Err(RefusalReason::WebsocketSubprotocol);
        }
        let io = in_websocket(io, buffered)?;
        let (buffered, opening) = (BytesMut::new(), Opening::WebSocket);
        self.parts.derp.serve_behind(certificate, UpgradedStream { io, buffered, remote, opening, ideal_node, permit }).await;
        Ok(())
    }
}

fn in_websocket(io: Transport, buffered: BytesMut) -> Result<Transport, RefusalReason> {
    Ok(Transport::WebSocket(Box::new(WebSocketStream::new(io, buffered).map_err(|_| RefusalReason::WebsocketProtocol)?)))
}

async fn refuse_unencrypted(socket: TcpStream) -> io::Error {
    let told = plaintext::refuse(socket).await;
    told.err().unwrap_or_else(|| io::Error::other("the client sent plain HTTP to the TLS port"))
}

const fn version_label(version: Option<ProtocolVersion>) -> &'static str {
    match version {
        Some(ProtocolVersion::TLSv1_2) => "1.2",
        Some(ProtocolVersion::TLSv1_3) => "1.3",
        _ => "unknown",
    }
}
