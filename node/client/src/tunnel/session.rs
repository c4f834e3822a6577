//! Resumable sessions between two peers: Turbo Tunnel, carried by tx3 streams (`tunnels.md` section 3). No relay holds their state.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use bytes::BytesMut;
use causeway_proto::tunnel::ticket::{SECRET_LEN, Ticket};
use causeway_proto::turbo::dialect::Answer;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use tokio_util::task::TaskTracker;
use zeroize::Zeroizing;

use crate::channel::Channel;
use crate::sync::lock;
use crate::turbo::keeper::{Attempt, keep_carried};
use crate::turbo::{Carriers, Session, SessionConfig, SessionEnd, Stream};
use crate::tx3::{self, ConnectError, Peer};

/// The ALPN name of a tx3 stream that carries a session.
pub const SESSION_ALPN: &str = "causeway-session/1";

/// How long a session survives without a connection.
const OUTAGE_MAX: Duration = Duration::from_secs(600);
/// The time limit for a tx3 connection, and again for the greeting on it.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
const SESSIONS_MAX: usize = 256;

const ACCEPTED: u8 = 0;
const WRONG_SECRET: u8 = 1;
const UNKNOWN_SESSION: u8 = 2;
const TOO_MANY_SESSIONS: u8 = 3;

fn config() -> SessionConfig {
    let mut config = SessionConfig::default();
    config.smux.half_close = true;
    config.smux.keepalive_timeout = OUTAGE_MAX;
    // Room for the windows of all streams, so that paused readers never stall the others.
    config.smux.session_buffer = config.smux.streams_max * config.smux.stream_buffer as usize;
    config
}

/// A stream to an exposed service could not be opened.
#[derive(Debug, Clone, thiserror::Error)]
pub enum OpenError {
    /// The peer cannot be reached.
    #[error("{0}")]
    Connect(Arc<ConnectError>),
    /// The peer has another secret.
    #[error("the service rejected the secret in this address: ask for its current address")]
    WrongSecret,
    /// The peer runs, but its service does not.
    #[error("`causeway expose` is running, but its service does not answer")]
    ServiceDown,
    /// Anything else.
    #[error("{0}")]
    Other(String),
}

impl From<io::Error> for OpenError {
    fn from(error: io::Error) -> Self {
        Self::Other(error.to_string())
    }
}

/// Opens streams to one exposed service. They share a session, which closes when this and all streams are dropped.
#[derive(Debug)]
pub struct Connector {
    dialer: Arc<Dialer>,
    session: Mutex<Option<Session>>,
    tasks: TaskTracker,
}

#[derive(Debug)]
struct Dialer {
    peer: Peer,
    address: Ticket,
    /// Why the last attempt failed.
    failure: Mutex<Option<OpenError>>,
}

impl Connector {
    /// Creates a connector. It connects on first use.
    #[must_use]
    pub fn new(peer: Peer, address: Ticket, tasks: &TaskTracker) -> Self {
        let dialer = Arc::new(Dialer { peer, address, failure: Mutex::default() });
        Self { dialer, session: Mutex::default(), tasks: tasks.clone() }
    }

    /// Returns why the last attempt to connect failed, unless one has succeeded since.
    #[must_use]
    pub fn failure(&self) -> Option<OpenError> {
        lock(&self.dialer.failure).clone()
    }

    /// Opens a stream, and waits until the peer has connected it to its service.
    ///
    /// # Errors
    /// [`OpenError`].
    pub async fn open(&self) -> Result<Channel<Stream>, OpenError> {
        loop {
            let (session, is_new) = self.session();
            let mut stream = session.open().map_err(|error| OpenError::Other(error.to_string()))?;
            match stream.read_u8().await.map(Answer::from_byte) {
                Ok(Some(Answer::Joined)) => return Ok(Channel::Checked(stream)),
                Ok(_) => return Err(OpenError::ServiceDown),
                // The peer has restarted since the session was last used.
                Err(_) if !is_new && !session.is_usable() => {}
                Err(error) => return Err(self.failure().unwrap_or_else(|| error.into())),
            }
        }
    }

    /// Returns the session, and whether it was created just now.
    fn session(&self) -> (Session, bool) {
        let mut current = lock(&self.session);
        if let Some(session) = current.as_ref().filter(|session| session.is_usable()) {
            return (session.clone(), false);
        }
        let (session, driver) = Session::client(config());
        let (dialer, carriers, id, conversation) =
            (Arc::clone(&self.dialer), session.carriers(), rand::random(), driver.conversation());
        self.tasks.spawn(driver);
        self.tasks.spawn(async move {
            let carry = |resumes| dialer.carry(&carriers, id, conversation, resumes);
            keep_carried(&carriers, OUTAGE_MAX, carry).await;
        });
        (current.insert(session).clone(), true)
    }
}

impl Dialer {
    async fn carry(&self, carriers: &Carriers, id: u128, conversation: u32, resumes: bool) -> Attempt {
        let hello = [&self.address.secret()[..], &id.to_be_bytes(), &conversation.to_be_bytes(), &[resumes.into()]].concat();
        let (failure, attempt) = match self.greet(&Zeroizing::new(hello)).await {
            Ok((stream, ACCEPTED)) => {
                *lock(&self.failure) = None;
                let carried = carriers.carry(stream, BytesMut::new(), BytesMut::new()).await;
                return if carried.was_heard { Attempt::Carried } else { Attempt::Failed };
            }
            Ok((_, WRONG_SECRET)) => (OpenError::WrongSecret, Attempt::Fatal),
            Ok((_, UNKNOWN_SESSION)) => (
                OpenError::Other("`causeway expose` has lost the session: it was restarted, or gave up waiting".to_owned()),
                Attempt::Fatal,
            ),
            Ok(_) => (OpenError::Other(format!("the service already has {SESSIONS_MAX} sessions")), Attempt::Failed),
            Err(failure) => (failure, Attempt::Failed),
        };
        *lock(&self.failure) = Some(failure);
        attempt
    }

    async fn greet(&self, hello: &[u8]) -> Result<(tx3::Stream, u8), OpenError> {
        let connected = self.peer.connect_to(self.address.address(), Some(SESSION_ALPN), ATTEMPT_TIMEOUT).await;
        let mut stream = connected.map_err(|error| OpenError::Connect(Arc::new(error)))?;
        let exchange = async {
            stream.write_all(hello).await?;
            stream.flush().await?;
            stream.read_u8().await
        };
        let reply = timeout(ATTEMPT_TIMEOUT, exchange).await.map_err(io::Error::from)??;
        Ok((stream, reply))
    }
}

/// The sessions of an exposed service.
pub struct SessionTable {
    secret: Zeroizing<[u8; SECRET_LEN]>,
    sessions: Mutex<HashMap<u128, Carriers>>,
    tasks: TaskTracker,
}

impl std::fmt::Debug for SessionTable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SessionTable").finish_non_exhaustive()
    }
}

impl SessionTable {
    /// Accepts sessions of peers that know `secret`, and runs them on `tasks`.
    #[must_use]
    pub fn new(secret: [u8; SECRET_LEN], tasks: &TaskTracker) -> Self {
        Self { secret: Zeroizing::new(secret), sessions: Mutex::default(), tasks: tasks.clone() }
    }

    /// Hands a connection to its session. Returns the session if it is new: the caller accepts its streams, and answers each with an
    /// [`Answer`].
    ///
    /// # Errors
    /// The peer was refused, or did not greet in time.
    pub async fn accept(&self, mut stream: tx3::Stream) -> io::Result<Option<Session>> {
        let greeting = async {
            let mut secret = Zeroizing::new([0; SECRET_LEN]);
            stream.read_exact(&mut *secret).await?;
            let (id, conversation, resumes) = (stream.read_u128().await?, stream.read_u32().await?, stream.read_u8().await? != 0);
            let found = match verify_slices_are_equal(&*secret, &*self.secret) {
                Ok(()) => self.find(id, conversation, resumes),
                Err(_) => Err((WRONG_SECRET, "wrong secret")),
            };
            stream.write_u8(found.as_ref().map_or_else(|(reply, _)| *reply, |_| ACCEPTED)).await?;
            stream.flush().await?;
            found.map_err(|(_, reason)| io::Error::other(reason))
        };
        let (carriers, new) = timeout(ATTEMPT_TIMEOUT, greeting).await??;
        // The session's driver owns the connection from here.
        drop(carriers.carry(stream, BytesMut::new(), BytesMut::new()));
        Ok(new)
    }

    fn find(&self, id: u128, conversation: u32, resumes: bool) -> Result<(Carriers, Option<Session>), (u8, &'static str)> {
        let mut sessions = lock(&self.sessions);
        sessions.retain(|_, carriers| carriers.end().is_none());
        match sessions.get(&id) {
            Some(carriers) if resumes => return Ok((carriers.clone(), None)),
            // The peer has heard nothing of it, so it may be closing for lack of a first connection.
            Some(carriers) => carriers.abort(SessionEnd::Replaced),
            None if resumes => return Err((UNKNOWN_SESSION, "its session has ended")),
            None if sessions.len() >= SESSIONS_MAX => return Err((TOO_MANY_SESSIONS, "too many sessions")),
            None => {}
        }
        let (session, driver) = Session::server(conversation, config());
        self.tasks.spawn(driver);
        sessions.insert(id, session.carriers());
        Ok((session.carriers(), Some(session)))
    }

    /// Closes all sessions. Their peers see their streams cut at once, instead of trying to resume.
    pub fn close(&self) {
        lock(&self.sessions).values().for_each(Carriers::close);
    }
}
