//! Accepts a carrier (a TCP or WebSocket connection that carries a Turbo Tunnel session's packets) and attaches it to its session
//! (`turbo.md` section 2).

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use causeway_client::turbo::{Carriers, Io};
use causeway_control::PeerStream;
use causeway_proto::turbo::carrier::{PREFIX_LEN, SessionId, peek};
use causeway_proto::turbo::dialect::take_hello;
use causeway_proto::turbo::kcp::opens_session;
use causeway_proto::turbo::mesh::{Hello, SessionName};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use super::elsewhere::pass_on;
use super::metrics::Refused;
use super::sessions::Sessions;
use super::websocket::{self, read_more};
use crate::base::lifecycle::descriptors::Descriptor;
use crate::dataplane::limits::connections::Permit;
use crate::dataplane::transport::{TlsSocket, Transport};
use crate::server::http::Site;
use crate::server::listener::acceptor::{Acceptor, Admitted};
use crate::server::protocol::websocket::{Upgrade, WebSocketService};

/// How long TLS and the first bytes may take together.
const OPENING_DEADLINE: Duration = Duration::from_secs(5);

/// How long a connection stays open while its session is not found. If it were closed at once, clients built on the Go modules
/// kcp-go and smux would redial in an endless loop.
const UNKNOWN_MAX: Duration = Duration::from_secs(60);

/// Accepts carrier connections.
pub(super) struct Arrival {
    /// `None` in the "stock" dialect, which has neither TLS nor keys.
    pub(super) tls: Option<TlsAcceptor>,
    /// The settings for handling HTTP requests.
    pub(super) site: Arc<Site>,
    pub(super) acceptor: Arc<Acceptor>,
    pub(super) sessions: Arc<Sessions>,
}

impl WebSocketService for Arrival {
    fn is_enabled(&self) -> bool {
        self.tls.is_some() && self.sessions.live().is_on_derp_port
    }

    fn take_websocket(self: Arc<Self>, upgrade: Upgrade, client: SocketAddr, descriptor: Option<Descriptor>) {
        let (arrival, metrics) = (Arc::clone(&self), self.sessions.metrics().clone());
        let serve = move |permit| async move {
            let begin = async {
                let websocket = upgrade.accept("").await.map_err(|_| Refused::Http)?;
                Ok((Transport::WebSocket(Box::new(websocket)), client, BytesMut::new()))
            };
            arrival.serve(begin, permit).await
        };
        self.acceptor.take_over(client, descriptor, serve, move |why| metrics.refused(why));
    }
}

impl Arrival {
    /// Takes a socket from the Turbo Tunnel listener.
    pub(super) fn take(self: &Arc<Self>, socket: std::net::TcpStream, remote: SocketAddr) {
        let (arrival, metrics) = (Arc::clone(self), self.sessions.metrics().clone());
        let serve = move |socket, remote, admitted: Admitted| async move {
            let permit = admitted.into_permit(remote).await?;
            arrival.serve(arrival.decapsulate(socket, remote), permit).await
        };
        self.acceptor.accept(socket, remote, serve, move |why| metrics.refused(why));
    }

    async fn decapsulate(&self, socket: TcpStream, remote: SocketAddr) -> Result<Unwrapped, Refused> {
        let Some(tls) = &self.tls else { return Ok((Transport::Plain(socket), remote, BytesMut::new())) };
        let stream = TlsSocket::accept(Arc::clone(tls.config()), socket).await.map_err(|error| {
            tracing::debug!(%remote, %error, "TLS handshake of a carrier failed");
            Refused::TlsFailed
        })?;
        websocket::unwrap(Transport::Tls(stream), remote, &self.site).await
    }

    async fn serve(&self, begin: impl Future<Output = Result<Unwrapped, Refused>>, permit: Permit) -> Result<(), Refused> {
        let greeting = async {
            let (mut io, remote, mut received) = begin.await?;
            let hello = read_hello(&mut io, &mut received, remote, self.tls.is_some()).await.map_err(|_| Refused::Silent)?;
            Ok::<_, Refused>((io, received, hello))
        };
        let (io, received, hello) = timeout(OPENING_DEADLINE, greeting).await.map_err(|_| Refused::Silent)??;
        carry(&self.sessions, Box::new(io), received, hello, permit).await
    }
}

/// A carrier's byte stream, its client's address, and what has been read from it.
type Unwrapped = (Transport, SocketAddr, BytesMut);

async fn read_hello(io: &mut Transport, received: &mut BytesMut, remote: SocketAddr, has_key: bool) -> io::Result<Hello> {
    loop {
        let hello = if has_key {
            take_hello(received).map(|(id, client)| (id, Some(client)))
        } else {
            SessionId::take(received).map(|id| (id, None))
        };
        if let Some((id, client)) = hello {
            return Ok(Hello { session: SessionName::new(&id, client.as_ref()), client, remote });
        }
        read_more(io, received).await?;
    }
}

/// Where a connection's session is.
enum SessionLocation {
    Here(Carriers),
    Elsewhere(Box<PeerStream>),
}

/// Attaches a connection to its session on this node or another, or opens a new session. Returns when the connection
/// closes.
pub(super) async fn carry(
    sessions: &Arc<Sessions>,
    mut io: Box<dyn Io>,
    mut received: BytesMut,
    hello: Hello,
    mut permit: Permit,
) -> Result<(), Refused> {
    let location = timeout(UNKNOWN_MAX, locate_session(sessions, &mut io, &mut received, &hello)).await;
    let location = location.map_err(|_| Refused::UnknownSession)??;
    permit.authenticate().map_err(Refused::Limit)?;
    sessions.metrics().carriers.inc();
    match location {
        SessionLocation::Here(here) => sessions.carry(here, io, received, &hello).await,
        SessionLocation::Elsewhere(stream) => {
            sessions.run_apart(pass_on(io, received, *stream)).await;
            Ok(())
        }
    }
}

/// Finds a connection's session.
///
/// The lookup is repeated whenever other nodes claim sessions and whenever a packet arrives, because the client may reach this
/// node before the session's presence claim does. If no node has the session, only an opening packet creates it here. Other
/// packets are dropped without an acknowledgement, because the client would take one as proof of delivery.
async fn locate_session(
    sessions: &Arc<Sessions>,
    io: &mut Box<dyn Io>,
    received: &mut BytesMut,
    hello: &Hello,
) -> Result<SessionLocation, Refused> {
    loop {
        let claims_changed = sessions.claims_changed.notified();
        if let Some(here) = sessions.find(&hello.session) {
            return Ok(SessionLocation::Here(here));
        }
        if let Some(stream) = sessions.reach(hello).await {
            return Ok(SessionLocation::Elsewhere(Box::new(stream)));
        }
        tokio::select! {
            () = claims_changed => {}
            packet = next_packet(io, received) => {
                let packet = packet?;
                if let Some(conversation) = opens_session(packet) {
                    return sessions.open(hello, conversation).map(SessionLocation::Here);
                }
                let len = PREFIX_LEN + packet.len();
                received.advance(len);
            }
        }
    }
}

/// Waits for the next packet, and leaves it in `received`. Cancel safe.
async fn next_packet<'a>(io: &mut Box<dyn Io>, received: &'a mut BytesMut) -> Result<&'a [u8], Refused> {
    while peek(received).map_err(|_| Refused::Packet)?.is_none() {
        read_more(io, received).await.map_err(|_| Refused::UnknownSession)?;
    }
    peek(received).ok().flatten().ok_or(Refused::Packet)
}
