//! The Turbo Tunnel client. It keeps one session to a node, reconnects it whenever its carrier is cut, and starts a new
//! session if the node has lost it.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use causeway_proto::tunnel::CHECKED_PREFIX;
use causeway_proto::turbo::carrier::SessionId;
use causeway_proto::turbo::dialect::{Answer, ClientKey, is_service, service_request};
use causeway_proto::turbo::smux::Version;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{Mutex, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::carrier::Carried;
use super::dial::{Dialled, Dialler};
use super::keeper::{Attempt, keep_carried};
use super::session::{Carriers, Session, SessionConfig};
use super::state::SessionEnd;
use super::stream::Stream;
use crate::channel::Channel;
use crate::dial::Route;
use crate::endpoint::Endpoint;
use crate::error::tunnel::TunnelError;
use crate::error::{ConnectError, Phase};
use crate::proxy::Proxy;
use crate::tls::Trust;

/// The default for [`TunnelBuilder::give_up_after`].
pub const GIVE_UP_AFTER: Duration = Duration::from_secs(300);

/// Configures and starts a [`Tunnel`]. Created by [`Tunnel::to`].
#[derive(Clone, Debug)]
pub struct TunnelBuilder {
    dialler: Dialler,
    config: SessionConfig,
    give_up_after: Duration,
}

impl TunnelBuilder {
    /// Verifies the node with `trust` instead of the system's root certificates.
    #[must_use]
    pub fn trust(mut self, trust: Trust) -> Self {
        self.dialler.route.trust = Some(trust);
        self
    }

    /// Connects to the node through an HTTP proxy.
    #[must_use]
    pub fn proxy(mut self, proxy: Proxy) -> Self {
        self.dialler.route.proxy = Some(Arc::new(proxy));
        self
    }

    /// Identifies the client with `key` instead of a random key. See [`load_or_make_key`](super::load_or_make_key).
    #[must_use]
    pub fn key(mut self, key: ClientKey) -> Self {
        self.dialler.key = Some(key);
        self
    }

    /// Carries the session over WebSocket, to pass through HTTP proxies that terminate TLS.
    #[must_use]
    pub const fn in_websocket(mut self) -> Self {
        self.dialler.in_websocket = true;
        self
    }

    /// Uses the plain protocol of upstream kcp-go and smux servers: no TLS (so loopback only), client key or service
    /// names.
    ///
    /// Set `half_close` if the peer keeps sending after this side shuts down a stream. smux before 1.5.55 does not.
    #[must_use]
    pub fn stock_dialect(mut self, version: Version, half_close: bool) -> Self {
        self.dialler.endpoint.plain = true;
        self.dialler.key = None;
        (self.config.smux.version, self.config.smux.half_close) = (version, half_close);
        self
    }

    /// Sets how long a session survives without a carrier. Defaults to [`GIVE_UP_AFTER`].
    #[must_use]
    pub const fn give_up_after(mut self, time: Duration) -> Self {
        self.give_up_after = time;
        self
    }

    /// Creates the tunnel. It connects to the node on the first call to [`Tunnel::connect`].
    ///
    /// Its tasks run on `tasks` until the session ends or `cancel` is cancelled.
    #[must_use]
    pub fn start(self, tasks: &TaskTracker, cancel: &CancellationToken) -> Tunnel {
        let parts = Parts {
            setup: self,
            tasks: tasks.clone(),
            cancel: cancel.clone(),
            session: Mutex::new(None),
            state: watch::Sender::default(),
        };
        Tunnel(Arc::new(parts))
    }
}

/// Whether the newest session of a [`Tunnel`] has a connection to its node.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Connectivity {
    /// There is no session.
    #[default]
    Idle,
    /// The session has no connection, and keeps trying to get one.
    Dialling,
    /// The node has accepted the session's latest connection.
    Connected,
}

/// The connection state of the newest session, with the addresses or the failure of the last attempt.
#[derive(Clone, Debug, Default)]
struct Reached {
    /// The number of the newest session. An older one may still finish its streams on a draining node.
    session: u64,
    connectivity: Connectivity,
    addresses: Option<(SocketAddr, SocketAddr)>,
    failure: Option<Arc<ConnectError>>,
}

struct Parts {
    setup: TunnelBuilder,
    tasks: TaskTracker,
    cancel: CancellationToken,
    session: Mutex<Option<Session>>,
    state: watch::Sender<Reached>,
}

/// A client that opens streams to the services of a node, and reconnects whenever its connection is lost.
///
/// Clones share one session, which closes when all clones and streams are dropped.
#[derive(Clone)]
pub struct Tunnel(Arc<Parts>);

impl std::fmt::Debug for Tunnel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tunnel").field("endpoint", &self.0.setup.dialler.endpoint).finish_non_exhaustive()
    }
}

impl Tunnel {
    /// Returns a builder for a tunnel to `endpoint`, the Turbo Tunnel listener of a node.
    #[must_use]
    pub fn to(endpoint: Endpoint) -> TunnelBuilder {
        let dialler = Dialler { endpoint, route: Route::default(), key: Some(ClientKey::generate()), in_websocket: false };
        let mut config = SessionConfig::default();
        config.smux.half_close = true;
        TunnelBuilder { dialler, config, give_up_after: GIVE_UP_AFTER }
    }

    /// Opens a stream to a service of the node. With [`TunnelBuilder::stock_dialect`], the name is ignored.
    ///
    /// Waits for a connection for at most [`TunnelBuilder::give_up_after`].
    ///
    /// # Errors
    ///
    /// Returns a [`TunnelError`] if the node or the service is unreachable, or the service is unknown.
    pub async fn connect(&self, service: &str) -> Result<Stream, TunnelError> {
        let request = match &self.0.setup.dialler.key {
            Some(_) => service_request(service).ok_or_else(|| TunnelError::Name(service.to_owned()))?,
            None => Vec::new(),
        };
        self.open(service, &request).await
    }

    /// Like [`Self::connect`], but requests a framed stream that acknowledges its end. Falls back to an unframed one if the node
    /// is too old for that.
    #[doc(hidden)]
    pub async fn connect_checked(&self, service: &str) -> Result<Channel<Stream>, TunnelError> {
        if self.0.setup.dialler.key.is_some() && is_service(service) {
            let request = [&[service.len() as u8 + 1, CHECKED_PREFIX as u8], service.as_bytes()].concat();
            match self.open(service, &request).await {
                Err(TunnelError::Unknown(_)) => {}
                opened => return opened.map(Channel::Checked),
            }
        }
        self.connect(service).await.map(Channel::Plain)
    }

    async fn open(&self, service: &str, request: &[u8]) -> Result<Stream, TunnelError> {
        loop {
            let (session, is_new) = self.session().await;
            match self.ask(&session, service, request).await {
                // The node had lost the session, perhaps long ago, and never saw this request. Retry in a new session.
                Err(TunnelError::Io(_)) if !is_new && !session.is_usable() => {}
                Err(TunnelError::Io(error)) => return Err(self.no_answer(&session, error)),
                asked => return asked,
            }
        }
    }

    async fn ask(&self, session: &Session, service: &str, request: &[u8]) -> Result<Stream, TunnelError> {
        let mut stream = session.open()?;
        if self.0.setup.dialler.key.is_none() {
            let (mut state, carriers) = (self.0.state.subscribe(), session.carriers());
            return tokio::select! {
                _ = state.wait_for(|state| state.addresses.is_some() && state.failure.is_none()) => Ok(stream),
                () = carriers.ended() => Err(io::Error::from(io::ErrorKind::NotConnected).into()),
            };
        }
        let answer = async {
            stream.write_all(request).await?;
            stream.read_u8().await
        };
        match answer.await.map(Answer::from_byte) {
            Ok(Some(Answer::Joined)) => Ok(stream),
            Ok(Some(Answer::Unknown)) => Err(TunnelError::Unknown(service.to_owned())),
            Ok(Some(Answer::Unreachable)) => Err(TunnelError::Unreachable(service.to_owned())),
            Ok(None) => Err(io::Error::from(io::ErrorKind::InvalidData).into()),
            Err(error) => Err(error.into()),
        }
    }

    /// Finds the most useful error for a new session that got no response.
    fn no_answer(&self, session: &Session, error: io::Error) -> TunnelError {
        match (session.carriers().end(), self.failure(), self.addresses()) {
            (Some(SessionEnd::Unreachable(_)), Some(failure), _) => TunnelError::Connect(failure),
            (Some(SessionEnd::Forgotten(_)), _, Some((addr, _))) => {
                TunnelError::Connect(Arc::new(ConnectError::Closed { addr, phase: Phase::Carrier }))
            }
            _ => error.into(),
        }
    }

    /// Returns a usable session, and whether it was just created.
    async fn session(&self) -> (Session, bool) {
        let mut current = self.0.session.lock().await;
        if let Some(session) = current.as_ref().filter(|session| session.is_usable()) {
            return (session.clone(), false);
        }
        let (session, driver) = Session::client(self.0.setup.config.clone());
        let (carriers, cancel) = (session.carriers(), self.0.cancel.clone());
        self.0.tasks.spawn(async move { cancel.run_until_cancelled(driver).await });
        let (setup, state) = (self.0.setup.clone(), self.0.state.clone());
        self.0.tasks.spawn(keep_connected(setup, carriers, state));
        *current = Some(session.clone());
        (session, true)
    }

    /// Returns the error of the last connection attempt, or `None` if it succeeded.
    #[must_use]
    pub fn failure(&self) -> Option<Arc<ConnectError>> {
        self.0.state.borrow().failure.clone()
    }

    /// Waits until the connectivity satisfies `condition`, and returns it.
    #[doc(hidden)]
    pub async fn wait_for(&self, condition: impl Fn(Connectivity) -> bool) -> Connectivity {
        let mut state = self.0.state.subscribe();
        let reached = state.wait_for(|state| condition(state.connectivity)).await;
        reached.map_or(Connectivity::Idle, |state| state.connectivity)
    }

    /// The endpoint of the node's listener.
    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.0.setup.dialler.endpoint
    }

    /// The remote (server or proxy) and local addresses of the last carrier.
    pub(crate) fn addresses(&self) -> Option<(SocketAddr, SocketAddr)> {
        self.0.state.borrow().addresses
    }
}

/// Gives a session one carrier after another until it ends.
async fn keep_connected(setup: TunnelBuilder, carriers: Carriers, state: watch::Sender<Reached>) {
    let id = SessionId::generate();
    let mut session = 0;
    state.send_modify(|state| {
        state.session += 1;
        (session, state.connectivity) = (state.session, Connectivity::Dialling);
    });
    let report = |connectivity| {
        state.send_modify(|state| {
            if state.session == session {
                state.connectivity = connectivity;
            }
        });
    };
    let carry = || async {
        let Err(error) = carry_once(&setup.dialler, &id, &carriers, &state, report).await else { return Attempt::Carried };
        tracing::debug!(node = %setup.dialler.endpoint, %error, "failed to connect a carrier");
        let attempt = if error.is_permanent() { Attempt::Fatal } else { Attempt::Failed };
        state.send_modify(|state| state.failure = Some(Arc::new(error)));
        attempt
    };
    keep_carried(&carriers, setup.give_up_after, carry).await;
    report(Connectivity::Idle);
}

/// Dials one carrier and runs it until it closes. A carrier that delivers no packet counts as a failure.
async fn carry_once(
    dialler: &Dialler,
    id: &SessionId,
    carriers: &Carriers,
    state: &watch::Sender<Reached>,
    report: impl Fn(Connectivity),
) -> Result<(), ConnectError> {
    let Dialled { io, first, remote_addr, local_addr } =
        dialler.dial(id).await.inspect_err(|_| report(Connectivity::Dialling))?;
    state.send_modify(|state| (state.addresses, state.failure) = (Some((remote_addr, local_addr)), None));
    report(Connectivity::Connected);
    let Carried { was_heard, .. } = carriers.carry(io, BytesMut::new(), first).await;
    if !was_heard {
        // A node that has restarted accepts each connection, and closes it because it does not know the session. It is still
        // reachable, so the state stays `Connected`.
        return Err(ConnectError::Closed { addr: remote_addr, phase: Phase::Carrier });
    }
    report(Connectivity::Dialling);
    Ok(())
}
