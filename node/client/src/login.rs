//! Establishes a DERP session: connects, performs the TLS handshake and the HTTP upgrade, and logs in (`derp.md`
//! section 4).

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use causeway_proto::derp::handshake::Step;
use causeway_proto::derp::handshake::client::{AwaitServerInfo, ClientHandshake, ClientSession, HandshakeError};
use causeway_proto::derp::info::{ClientInfo, ServerInfo};
use causeway_proto::derp::meta_cert::MetaCert;
use causeway_proto::derp::upgrade::{ResponseHead, UpgradeRequest};
use causeway_proto::key::{NodePrivate, NodePublic};
use causeway_proto::turbo::dialect;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, timeout_at};
use tokio_util::either::Either;

use crate::dial::Route;
use crate::endpoint::Endpoint;
use crate::error::{ConfigError, ConnectError, Phase};
use crate::shared::ConnectionInfo;
use crate::transport::{self, Transport};
use crate::turbo::{self, Tunnel};

/// The time limit for a whole connection attempt, from DNS resolution to the server's response to the login.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Buffer space reserved for each read during the login. Responses are a few hundred bytes.
const LOGIN_READ_LEN: usize = 2048;

/// The byte stream below DERP: a connection of its own, or a stream in a Turbo Tunnel session.
pub(crate) type DerpStream = Either<Transport, turbo::Stream>;

/// The login's contents and connection settings, which are the same for every node that is tried.
#[derive(Clone, Debug)]
pub(crate) struct Login {
    pub(crate) key: NodePrivate,
    pub(crate) info: ClientInfo,
    pub(crate) route: Route,
    /// The tunnel to connect through. If it is set, `route` is not used.
    pub(crate) tunnel: Option<Tunnel>,
    /// The only key that the server may have.
    pub(crate) server_key: Option<NodePublic>,
    pub(crate) preferred: bool,
    /// Whether to subscribe to the node's client list right after the login. This needs the mesh key.
    pub(crate) watch: bool,
}

/// A connection that has just logged in, for callers that handle DERP frames themselves.
///
/// Returned by [`ClientBuilder::log_in`](crate::ClientBuilder::log_in). Nothing has been sent after the login.
#[derive(Debug)]
pub struct LoggedIn {
    pub(crate) transport: DerpStream,
    /// Bytes received after the login response.
    pub(crate) buffer: BytesMut,
    pub(crate) session: ClientSession,
    pub(crate) info: ConnectionInfo,
}

impl LoggedIn {
    /// Returns information about the connection.
    #[must_use]
    pub const fn info(&self) -> &ConnectionInfo {
        &self.info
    }

    /// Returns the byte stream, the bytes already received but not yet decoded, and the session that decodes them.
    #[must_use]
    pub fn into_parts(self) -> (impl AsyncRead + AsyncWrite + Unpin + Send + 'static, BytesMut, ClientSession) {
        (self.transport, self.buffer, self.session)
    }
}

/// Connects to `endpoint`, logs in and waits for the server's response, all before `deadline`. `ideal_node` names the
/// node that the client would have preferred.
pub(crate) async fn log_in(
    endpoint: &Endpoint,
    ideal_node: Option<&str>,
    login: &Login,
    deadline: Instant,
) -> Result<LoggedIn, ConnectError> {
    let (transport, meta, (addr, local_addr)) = if let Some(tunnel) = &login.tunnel {
        let stream = within(deadline, Phase::Dial, async { Ok(tunnel.connect(dialect::DERP).await?) }).await?;
        let nowhere = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        (Either::Right(stream), None, tunnel.addresses().unwrap_or((nowhere, nowhere)))
    } else {
        let reached = within(deadline, Phase::Dial, login.route.reach(endpoint)).await?;
        let tls = transport::open(reached.socket, endpoint, login.route.trust.as_ref());
        let (transport, meta) = within(deadline, Phase::Tls, tls).await?;
        (Either::Left(transport), meta, (reached.remote_addr, reached.local_addr))
    };

    let known_key = known_key(addr, login.server_key, meta)?;
    let mut greeter = Greeter { transport, addr, deadline, buffer: BytesMut::new() };
    let (server_info, session) = greeter.log_in(endpoint, ideal_node, login, known_key).await?;
    let info = ConnectionInfo {
        node: endpoint.name.clone(),
        remote_addr: addr,
        local_addr,
        server_key: session.server_key,
        fast_start: known_key.is_some(),
        server_info,
    };
    Ok(LoggedIn { transport: greeter.transport, buffer: greeter.buffer, session, info })
}

/// Returns the server's key if it is known before the login, from the configuration or from the MetaCert, an extra TLS
/// certificate that carries the key. Fails if the two differ.
fn known_key(addr: SocketAddr, expected: Option<NodePublic>, meta: Option<MetaCert>) -> Result<Option<NodePublic>, ConnectError> {
    let shown = meta.map(|meta| meta.server_key);
    match (expected, shown) {
        (Some(expected), Some(shown)) if expected != shown => {
            Err(ConnectError::Handshake { addr, source: HandshakeError::OtherServerKey { expected, shown } })
        }
        _ => Ok(expected.or(shown)),
    }
}

async fn within<T>(
    deadline: Instant,
    phase: Phase,
    step: impl Future<Output = Result<T, ConnectError>>,
) -> Result<T, ConnectError> {
    timeout_at(deadline, step).await.unwrap_or(Err(ConnectError::Timeout { limit: CONNECT_TIMEOUT, phase }))
}

/// Upgrade and login over a fresh byte stream.
struct Greeter {
    transport: DerpStream,
    addr: SocketAddr,
    deadline: Instant,
    /// Bytes received but not yet consumed.
    buffer: BytesMut,
}

impl Greeter {
    async fn log_in(
        &mut self,
        endpoint: &Endpoint,
        ideal_node: Option<&str>,
        login: &Login,
        known_key: Option<NodePublic>,
    ) -> Result<(ServerInfo, ClientSession), ConnectError> {
        let host = endpoint.host_header();
        let request = UpgradeRequest { host: &host, fast_start: known_key.is_some(), ideal_node }
            .to_bytes()
            .map_err(|_| ConfigError::ServerName(endpoint.host_name.clone()))?;
        let handshake = ClientHandshake::new(login.key.clone(), login.info.clone());
        let waiting = match known_key {
            Some(server_key) => {
                let (client_info, waiting) = handshake.fast_start(server_key).map_err(|e| self.handshake(e))?;
                // One write, one TLS record: the server reads the login together with the request.
                self.send(Phase::Upgrade, &[&request[..], &client_info[..]].concat()).await?;
                // A fast start normally gets no HTTP response, but servers such as hyper cannot upgrade without sending one. No
                // first DERP frame starts with `H`, so that byte identifies it.
                self.receive(Phase::Login).await?;
                if self.buffer.starts_with(b"H") {
                    self.read_switch().await?;
                }
                waiting
            }
            None => {
                self.send(Phase::Upgrade, &request).await?;
                self.read_switch().await?;
                let (client_info, waiting) = self.read_greeting(handshake).await?;
                self.send(Phase::Login, &client_info).await?;
                waiting
            }
        };
        self.read_server_info(waiting).await
    }

    async fn read_switch(&mut self) -> Result<(), ConnectError> {
        loop {
            match ResponseHead::take(&mut self.buffer) {
                Ok(Some(head)) if head.switched() => return Ok(()),
                Ok(Some(head)) => return Err(self.upgrade(format!("HTTP status {}", head.status))),
                Ok(None) => self.receive(Phase::Upgrade).await?,
                Err(e) => return Err(self.upgrade(e.to_string())),
            }
        }
    }

    async fn read_greeting(&mut self, mut handshake: ClientHandshake) -> Result<(Bytes, AwaitServerInfo), ConnectError> {
        loop {
            match handshake.read_greeting(&mut self.buffer).map_err(|e| self.handshake(e))? {
                Step::Done(done) => return Ok(done),
                Step::More(again) => handshake = again,
            }
            self.receive(Phase::Login).await?;
        }
    }

    async fn read_server_info(&mut self, mut waiting: AwaitServerInfo) -> Result<(ServerInfo, ClientSession), ConnectError> {
        loop {
            match waiting.read_server_info(&mut self.buffer).map_err(|e| self.handshake(e))? {
                Step::Done(done) => return Ok(done),
                Step::More(again) => waiting = again,
            }
            self.receive(Phase::Login).await?;
        }
    }

    async fn send(&mut self, phase: Phase, bytes: &[u8]) -> Result<(), ConnectError> {
        let addr = self.addr;
        let transport = &mut self.transport;
        let write = async {
            transport.write_all(bytes).await?;
            transport.flush().await
        };
        within(self.deadline, phase, async { write.await.map_err(|source| ConnectError::Io { addr, phase, source }) }).await
    }

    /// Reads more bytes. Each phase limits the size of its input before it reads again.
    async fn receive(&mut self, phase: Phase) -> Result<(), ConnectError> {
        self.buffer.reserve(LOGIN_READ_LEN);
        let addr = self.addr;
        let read = self.transport.read_buf(&mut self.buffer);
        within(self.deadline, phase, async {
            match read.await {
                Ok(0) => Err(ConnectError::Closed { addr, phase }),
                Ok(_) => Ok(()),
                // A server that refuses a client often resets the connection, since it has not read all of the login.
                Err(e) if is_hang_up(&e) => Err(ConnectError::Closed { addr, phase }),
                Err(source) => Err(ConnectError::Io { addr, phase, source }),
            }
        })
        .await
    }

    const fn handshake(&self, source: HandshakeError) -> ConnectError {
        ConnectError::Handshake { addr: self.addr, source }
    }

    const fn upgrade(&self, why: String) -> ConnectError {
        ConnectError::Upgrade { addr: self.addr, why }
    }
}

/// Whether the peer has closed or reset the connection. A close without a TLS `close_notify` appears as an unexpected
/// EOF.
pub(crate) fn is_hang_up(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe)
}
