//! The `causeway connect` end of a tunnel, which opens streams to an exposed service.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::BytesMut;
use causeway_proto::tunnel::ticket::Ticket;
use causeway_proto::turbo::dialect::Answer;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::task::TaskTracker;
use zeroize::Zeroizing;

use super::protocol::{ACCEPTED, REJECTED, SESSION_ALPN, SESSIONS_MAX, UNKNOWN_SESSION, WRONG_SECRET, config};
use crate::channel::Channel;
use crate::session::{ATTEMPT_TIMEOUT, Limits, Session, retry};
use crate::sync::lock;
use crate::turbo::{self, Carriers, SessionEnd, Stream};
use crate::tx3::{self, ConnectError, Peer};

/// The minimum interval between two connections of a session.
const REDIAL_INTERVAL: Duration = Duration::from_millis(200);

/// How long to wait before asking a peer for its relays again, after it has stopped or refused.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(30);

/// A stream to an exposed service could not be opened.
#[derive(Debug, Clone, thiserror::Error)]
pub enum OpenError {
    /// The peer cannot be reached.
    #[error("{0}")]
    Connect(Arc<ConnectError>),
    /// The peer has refused or ended the session, so retrying cannot help.
    #[error("{0}")]
    Ended(String),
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

/// Opens streams to one exposed service. The streams share a session, which closes when the connector and all streams are
/// dropped.
#[derive(Debug)]
pub struct Connector {
    dialer: Arc<Dialer>,
    current: Mutex<Option<(turbo::Session, Session)>>,
    announce: fn(&str),
    tasks: TaskTracker,
}

#[derive(Debug)]
struct Dialer {
    peer: Peer,
    address: Ticket,
    first: Limits,
    /// Why the last attempt failed.
    failure: Mutex<Option<OpenError>>,
}

impl Connector {
    /// Creates a connector. It connects on first use, within the limits `first`, and calls `announce` when it has to wait.
    #[must_use]
    pub fn new(peer: Peer, address: Ticket, first: Limits, announce: fn(&str), tasks: &TaskTracker) -> Self {
        let dialer = Arc::new(Dialer { peer, address, first, failure: Mutex::default() });
        Self { dialer, current: Mutex::default(), announce, tasks: tasks.clone() }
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
            let (streams, is_new) = self.streams();
            let mut stream = streams.open().map_err(|error| OpenError::Other(error.to_string()))?;
            match stream.read_u8().await.map(Answer::from_byte) {
                Ok(Some(Answer::Joined)) => return Ok(Channel::Checked(stream)),
                Ok(_) => return Err(OpenError::ServiceDown),
                // The peer has restarted since the session was last used.
                Err(_) if !is_new && !streams.is_usable() => {}
                Err(error) => return Err(self.failure().unwrap_or_else(|| error.into())),
            }
        }
    }

    /// Keeps learning the fleet's relays, also while no session is open. Never returns.
    pub async fn follow_relays<T>(&self) -> T {
        let Dialer { peer, address, .. } = &*self.dialer;
        loop {
            Session::new(self.announce).dial_side(peer, address.address(), address.secret()).await;
            tokio::time::sleep(FOLLOW_INTERVAL).await;
        }
    }

    /// Ends the session. The peer learns of a `failure` ahead of any queued data.
    pub async fn close(&self, failure: Option<&str>) {
        let Some((streams, session)) = lock(&self.current).take() else { return };
        let Some(reason) = failure else { return session.wait_for_relays().await };
        // Without a side connection, the peer must learn of the failure from the data connection.
        if session.close(reason).await || self.failure().is_some() {
            streams.carriers().abort(SessionEnd::Closed);
        }
    }

    /// Returns the multiplexer of the current session, and whether that began just now.
    fn streams(&self) -> (turbo::Session, bool) {
        let mut current = lock(&self.current);
        if let Some((streams, _)) = current.as_ref().filter(|(streams, _)| streams.is_usable()) {
            return (streams.clone(), false);
        }
        let ((streams, driver), session) = (turbo::Session::client(config()), Session::new(self.announce));
        self.tasks.spawn(Arc::clone(&self.dialer).run(session.clone(), streams.carriers(), driver.conversation()));
        self.tasks.spawn(driver);
        *current = Some((streams.clone(), session));
        (streams, true)
    }
}

impl Dialer {
    async fn run(self: Arc<Self>, session: Session, carriers: Carriers, conversation: u32) {
        let side = async {
            session.dial_side(&self.peer, self.address.address(), self.address.secret()).await;
            session.aborted_by_peer().await
        };
        let failure = tokio::select! {
            () = carriers.ended() => return,
            reason = side => OpenError::Ended(reason),
            failure = self.keep_connected(&session, &carriers, conversation) => failure,
        };
        *lock(&self.failure) = Some(failure);
        carriers.abort(SessionEnd::Closed);
    }

    async fn keep_connected(&self, session: &Session, carriers: &Carriers, conversation: u32) -> OpenError {
        let (id, mut resumes) = (rand::random::<u128>(), false);
        loop {
            let hello = [&self.address.secret()[..], &id.to_be_bytes(), &conversation.to_be_bytes(), &[resumes.into()]];
            let (hello, limits) = (Zeroizing::new(hello.concat()), if resumes { Limits::RESUMING } else { self.first });
            let limit = |error: &OpenError| match lock(&self.failure).insert(error.clone()) {
                OpenError::Connect(cause) => limits.after(cause),
                OpenError::Ended(_) => Duration::ZERO,
                _ => limits.absent,
            };
            let stream = match session.connecting("causeway expose", limits, retry(|| self.greet(&hello), limit)).await {
                Ok(stream) => stream,
                Err(failure) => return failure,
            };
            *lock(&self.failure) = None;
            let earliest = Instant::now() + REDIAL_INTERVAL;
            resumes |= tokio::select! {
                carried = carriers.carry(stream, BytesMut::new(), BytesMut::new()) => carried.was_heard,
                // Dial again without closing this connection, which the session keeps until the next one works.
                () = self.peer.until_faster_relay() => true,
            };
            sleep_until(earliest).await;
        }
    }

    async fn greet(&self, hello: &[u8]) -> Result<tx3::Stream, OpenError> {
        let connected = self.peer.connect_to(self.address.address(), Some(SESSION_ALPN), ATTEMPT_TIMEOUT).await;
        let mut stream = connected.map_err(|error| OpenError::Connect(Arc::new(error)))?;
        let exchange = async {
            stream.write_all(hello).await?;
            stream.flush().await?;
            stream.read_u8().await
        };
        match timeout(ATTEMPT_TIMEOUT, exchange).await.map_err(io::Error::from)?? {
            ACCEPTED => Ok(stream),
            WRONG_SECRET => Err(OpenError::Ended(REJECTED.to_owned())),
            UNKNOWN_SESSION => {
                Err(OpenError::Ended("`causeway expose` has lost the session: it was restarted, or gave up waiting".to_owned()))
            }
            _ => Err(OpenError::Other(format!("the service already has {SESSIONS_MAX} sessions"))),
        }
    }
}
