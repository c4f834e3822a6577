//! What stands before DERP: from an accepted socket over TLS and HTTP to the upgrade, each step with a limit and a deadline.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::BytesMut;
use causeway_proto::websocket::Handshake;
use rustls::ProtocolVersion;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use super::balancers::Balancers;
use super::{DerpServer, Opening, UpgradedStream};
use crate::certificates::challenges::ACME_TLS;
use crate::certificates::{HTTP2, ServerCertificate};
use crate::http::{self, Ended, Port, Site};
use crate::lifecycle::runtimes::adopt;
use crate::lifecycle::tasks::{Executor, Tasks};
use crate::limits::connections::{ConnectionGate, ConnectionLimits, Permit};
use crate::limits::turn::Turn;
use crate::listener::gate::Gate;
use crate::listener::metrics::IngressMetrics;
use crate::listener::plaintext;
use crate::listener::proxy_header;
use crate::listener::refusal::RefusalReason;
use crate::transport::Transport;
use crate::transport::websocket::{self, WebSocketStream};

/// A socket that waits longer for its turn to shake hands is closed before anything is read.
const HANDSHAKE_WAIT_MAX: Duration = Duration::from_secs(2);

/// How long a TLS handshake may take.
const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(5);

/// How long one connection of an HTTP proxy may last that carries requests of many clients.
const PROXY_CONNECTION_DEADLINE: Duration = Duration::from_secs(60);

/// What the front is made of.
#[derive(Clone)]
pub struct FrontendParts {
    /// TLS with the current certificate.
    pub tls: TlsAcceptor,
    /// That certificate.
    pub certificate: Arc<ServerCertificate>,
    /// What HTTP answers from.
    pub site: Arc<Site>,
    /// DERP.
    pub derp: Arc<DerpServer>,
    /// Who may connect.
    pub gate: Arc<ConnectionGate>,
    /// Whether new clients are taken, by whatever way they come.
    pub accepting: Arc<Gate>,
    /// Whose PROXY headers are taken.
    pub balancers: Balancers,
    /// Connections at the same time of proxies whose client is not known yet.
    pub proxied: usize,
    /// TLS handshakes at the same time.
    pub handshakes: usize,
    /// Where TLS, HTTP and login run.
    pub control: Handle,
    /// Whose reactor the sockets belong to.
    pub packet: Handle,
    /// Root of the tasks.
    pub tasks: Tasks,
    /// Counts what happens.
    pub metrics: IngressMetrics,
}

impl std::fmt::Debug for FrontendParts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FrontendParts").field("metrics", &self.metrics).finish_non_exhaustive()
    }
}

/// Takes clients by both ports of DERP.
pub struct Frontend {
    parts: FrontendParts,
    /// Replaced as a whole when its size changes: handshakes under way keep their place in the old one.
    handshakes: ArcSwap<Semaphore>,
    proxied: Arc<Semaphore>,
}

/// How a socket came.
enum Arrived {
    Directly(Visitor),
    /// From a load balancer that is about to name the client.
    Proxied(OwnedSemaphorePermit),
}

/// Who wants in.
enum Visitor {
    Client(Turn),
    Proxy(OwnedSemaphorePermit),
}

impl Visitor {
    /// Waits for its turn.
    async fn enter(self) -> Result<Entry, RefusalReason> {
        match self {
            Self::Client(turn) => turn.taken().await.map(Entry::Client).map_err(RefusalReason::Limit),
            Self::Proxy(place) => Ok(Entry::Proxy(place)),
        }
    }
}

/// The place that a connection takes.
enum Entry {
    Client(Permit),
    /// A proxy's, over which requests of many clients come. What one of them upgrades gets a place of its own.
    Proxy(OwnedSemaphorePermit),
}

impl Entry {
    /// Until when HTTP may be spoken.
    fn deadline(&self) -> Instant {
        match self {
            Self::Client(permit) => permit.login_deadline().into(),
            Self::Proxy(_) => Instant::now() + PROXY_CONNECTION_DEADLINE,
        }
    }

    fn evicted(&self) -> CancellationToken {
        match self {
            Self::Client(permit) => permit.evicted(),
            Self::Proxy(_) => CancellationToken::new(),
        }
    }
}

impl std::fmt::Debug for Frontend {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Frontend").field("site", &self.parts.site).finish_non_exhaustive()
    }
}

impl Frontend {
    /// A front that is open.
    #[must_use]
    pub fn new(parts: FrontendParts) -> Arc<Self> {
        let handshakes = ArcSwap::from_pointee(Semaphore::new(parts.handshakes));
        let proxied = Arc::new(Semaphore::new(parts.proxied));
        Arc::new(Self { parts, handshakes, proxied })
    }

    /// Goes on with other limits; handshakes under way are not disturbed.
    pub fn set_limits(&self, connections: ConnectionLimits, handshakes: usize) {
        self.parts.gate.set_limits(connections);
        self.handshakes.store(Arc::new(Semaphore::new(handshakes)));
    }

    /// How many more connections there may be; none while clients cannot use the node.
    #[must_use]
    pub fn room(&self) -> usize {
        let (inside, limit) = self.parts.gate.occupancy();
        if self.parts.site.health.lets_clients_in() { limit.saturating_sub(inside) } else { 0 }
    }

    /// Takes a socket that came in by `port`.
    pub fn take(self: &Arc<Self>, port: Port, socket: std::net::TcpStream, remote: SocketAddr) {
        let arrived = if self.parts.balancers.of(port).iter().any(|network| network.contains(remote.ip())) {
            Arc::clone(&self.proxied).try_acquire_owned().map(Arrived::Proxied).map_err(|_| RefusalReason::ProxiedTotal)
        } else {
            // Refused before anything is spent on the socket; dropping it closes it.
            self.visitor(remote).map(Arrived::Directly)
        };
        let arrived = match arrived {
            Ok(arrived) => arrived,
            Err(reason) => return self.parts.metrics.refused(port.label(), reason),
        };
        let Ok(socket) = adopt(&self.parts.packet, socket) else {
            return self.parts.metrics.refused(port.label(), RefusalReason::Reactor);
        };
        let front = Arc::clone(self);
        let serve = async move {
            tokio::select! {
                () = front.parts.tasks.cancel.cancelled() => {}
                served = front.serve(port, socket, remote, arrived) => if let Err(reason) = served {
                    front.parts.metrics.refused(port.label(), reason);
                },
            }
        };
        self.parts.tasks.spawn_on(&self.parts.control, serve);
    }

    /// Takes a client whose stream came in by another door, which has seen to TLS.
    pub async fn serve_tunnelled(&self, io: Transport, remote: SocketAddr) {
        let served = async {
            let permit = self.turn(remote)?.taken().await.map_err(RefusalReason::Limit)?;
            let evicted = permit.evicted();
            tokio::select! {
                () = evicted.cancelled() => Err(RefusalReason::Evicted),
                served = self.serve_http(Port::Derp, io, remote, Entry::Client(permit)) => served,
            }
        };
        if let Err(reason) = served.await {
            self.parts.metrics.refused(Port::Derp.label(), reason);
        }
    }

    /// A client, or a proxy over whose connection the requests of many come.
    fn visitor(&self, remote: SocketAddr) -> Result<Visitor, RefusalReason> {
        if self.parts.site.trusts(&remote) {
            return Arc::clone(&self.proxied).try_acquire_owned().map(Visitor::Proxy).map_err(|_| RefusalReason::ProxiedTotal);
        }
        self.turn(remote).map(Visitor::Client)
    }

    /// Waits for the visitor's turn.
    async fn enter(&self, port: Port, visitor: Visitor) -> Result<Entry, RefusalReason> {
        let _waiting = self.parts.metrics.waiting(port.label());
        visitor.enter().await
    }

    fn turn(&self, client: SocketAddr) -> Result<Turn, RefusalReason> {
        Turn::of(&self.parts.gate, client.ip()).map_err(RefusalReason::Limit)
    }

    async fn serve(&self, port: Port, mut socket: TcpStream, remote: SocketAddr, arrived: Arrived) -> Result<(), RefusalReason> {
        let (remote, entry, is_proxied) = match arrived {
            Arrived::Directly(visitor) => (remote, self.enter(port, visitor).await?, false),
            Arrived::Proxied(_place) => {
                let remote = self.named_by_balancer(port, &mut socket, remote).await?;
                (remote, self.enter(port, self.visitor(remote)?).await?, true)
            }
        };
        // Apart, so that who waits for a turn holds little.
        Box::pin(self.serve_entry(port, socket, remote, entry, is_proxied)).await
    }

    async fn serve_entry(
        &self,
        port: Port,
        socket: TcpStream,
        remote: SocketAddr,
        entry: Entry,
        is_proxied: bool,
    ) -> Result<(), RefusalReason> {
        let evicted = entry.evicted();
        let served = async {
            if !is_proxied {
                self.refuse_proxy_header(port, &socket, entry.deadline()).await?;
            }
            match port {
                Port::Derp => self.serve_tls(socket, remote, entry).await,
                Port::Plain | Port::Metrics => self.serve_http(Port::Plain, Transport::Plain(socket), remote, entry).await,
            }
        };
        tokio::select! {
            () = evicted.cancelled() => Err(RefusalReason::Evicted),
            served = served => served,
        }
    }

    /// Where load balancers name clients, nobody else may.
    async fn refuse_proxy_header(&self, port: Port, socket: &TcpStream, by: Instant) -> Result<(), RefusalReason> {
        if self.parts.balancers.of(port).is_empty() {
            return Ok(());
        }
        let sends_header = timeout_at(by, proxy_header::sends_header(socket)).await.map_err(|_| RefusalReason::Silent)?;
        if sends_header { Err(RefusalReason::ProxyUntrusted) } else { Ok(()) }
    }

    async fn named_by_balancer(
        &self,
        port: Port,
        socket: &mut TcpStream,
        remote: SocketAddr,
    ) -> Result<SocketAddr, RefusalReason> {
        let client = proxy_header::client_of(socket).await.map_err(|error| {
            tracing::debug!(%remote, %error, "refused a connection from a load balancer");
            error.reason()
        })?;
        if client.is_some() {
            self.parts.metrics.proxied(port.label(), "proxy_protocol");
        }
        Ok(client.unwrap_or(remote))
    }

    async fn serve_tls(&self, socket: TcpStream, remote: SocketAddr, entry: Entry) -> Result<(), RefusalReason> {
        let turns = self.handshakes.load_full();
        let turn = timeout(HANDSHAKE_WAIT_MAX, turns.acquire()).await.map_err(|_| RefusalReason::HandshakeQueue)?;
        let by = (Instant::now() + HANDSHAKE_DEADLINE).min(entry.deadline());
        let handshake = async {
            if plaintext::is_spoken(&socket).await? {
                return Err(refuse_unencrypted(socket).await);
            }
            self.parts.tls.accept(socket).await
        };
        let handshake = timeout_at(by, handshake).await;
        drop(turn);
        let outcome = match &handshake {
            Ok(Ok(_)) => "ok",
            Ok(Err(_)) => "failed",
            Err(_) => "timeout",
        };
        self.parts.metrics.tls_handshake(outcome);
        match handshake {
            // The handshake was the answer, and all that there is to say (RFC 8737 section 3).
            Ok(Ok(stream)) if stream.get_ref().1.alpn_protocol() == Some(ACME_TLS) => Ok(()),
            Ok(Ok(stream)) => {
                let session = stream.get_ref().1;
                let _active = self.parts.metrics.tls_connection(version_label(session.protocol_version()));
                let is_http2 = session.alpn_protocol() == Some(HTTP2);
                let io = Transport::Tls(Box::new(stream));
                if is_http2 {
                    return self.serve_http2(io, remote, entry).await;
                }
                self.serve_http(Port::Derp, io, remote, entry).await
            }
            Ok(Err(error)) => {
                self.parts.certificate.note_failed(&error);
                tracing::debug!(%remote, %error, "TLS handshake failed");
                Err(RefusalReason::TlsFailed)
            }
            Err(_) => Err(RefusalReason::TlsTimeout),
        }
    }

    async fn serve_http2(&self, io: Transport, remote: SocketAddr, entry: Entry) -> Result<(), RefusalReason> {
        let executor = Executor::new(self.parts.control.clone(), self.parts.tasks.clone());
        http::http2::serve(io, Port::Derp, &self.parts.site, remote, entry.deadline(), executor).await
    }

    async fn serve_http(&self, port: Port, io: Transport, remote: SocketAddr, entry: Entry) -> Result<(), RefusalReason> {
        match http::serve(io, port, &self.parts.site, remote, entry.deadline()).await {
            Ended::Closed(None) => Ok(()),
            Ended::Closed(Some(reason)) => Err(reason),
            // Connections of proxies, and tunnels, are older than the end of their node.
            Ended::Derp { .. } if !self.parts.accepting.is_for_clients() => Err(RefusalReason::Shutdown),
            Ended::Derp { io, buffered, head, client, websocket } => {
                if port == Port::Derp {
                    self.parts.certificate.note_taken();
                }
                if client != remote {
                    self.parts.metrics.proxied(port.label(), "forwarded_for");
                }
                let permit = match entry {
                    Entry::Client(permit) => permit,
                    Entry::Proxy(_place) => self.turn(client)?.taken().await.map_err(RefusalReason::Limit)?,
                };
                let ideal_node = head.ideal_node().map(ToOwned::to_owned);
                let opening = if head.fast_start() { Opening::FastStart } else { Opening::Upgrade };
                let upgraded = UpgradedStream { io, buffered, remote: client, opening, ideal_node, permit };
                match websocket {
                    Some(handshake) => Box::pin(self.serve_websocket(&handshake, upgraded)).await,
                    None => {
                        Box::pin(self.parts.derp.serve(upgraded)).await;
                        Ok(())
                    }
                }
            }
        }
    }

    async fn serve_websocket(&self, handshake: &Handshake, upgraded: UpgradedStream) -> Result<(), RefusalReason> {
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
        let io =
            Transport::WebSocket(Box::new(WebSocketStream::new(io, buffered).map_err(|_| RefusalReason::WebsocketProtocol)?));
        let (buffered, opening) = (BytesMut::new(), Opening::WebSocket);
        self.parts.derp.serve(UpgradedStream { io, buffered, remote, opening, ideal_node, permit }).await;
        Ok(())
    }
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
