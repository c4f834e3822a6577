//! The handles of a session: [`Session`] for its streams and [`Carriers`] for its connections.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;
use std::time::Duration;

use bytes::BytesMut;
use causeway_proto::turbo::kcp::{self, Kcp};
use causeway_proto::turbo::smux::{self, OpenError, SessionError, StreamId};
use tokio::sync::{Notify, oneshot};
use tokio_util::sync::CancellationToken;

use super::carrier::{Carried, Carrier, Io};
use super::driver::Driver;
use super::memory::Memory;
use super::moving::Course;
use super::stream::Stream;

/// The configuration of a [`Session`].
#[derive(Clone, Debug, Default)]
pub struct SessionConfig {
    /// KCP window and packet sizes.
    pub kcp: kcp::Config,
    /// Stream multiplexing settings.
    pub smux: smux::Config,
    /// A memory budget shared with other sessions.
    pub memory: Option<Memory>,
}

/// The reason why a session ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SessionEnd {
    /// The session was closed locally or is no longer in use.
    #[error("the session was closed")]
    Closed,
    /// The peer timed out or violated the protocol.
    #[error(transparent)]
    Peer(#[from] SessionError),
    /// Carriers connect, but the server did not respond for this long: it no longer has the session.
    #[error("the server has not responded for {} s although it is reachable: it has lost the session", .0.as_secs())]
    Forgotten(Duration),
    /// No carrier could be established for this long.
    #[error("failed to connect for {} s", .0.as_secs())]
    Unreachable(Duration),
    /// The session exceeded its share of the memory budget.
    #[error("the session exceeded its memory limit")]
    Memory,
    /// Another session took over its ID.
    #[error("the session was replaced by another with the same ID")]
    Replaced,
    /// The session migrated to another process.
    #[error("the session moved to another node")]
    Moved,
}

impl SessionEnd {
    /// Returns a stable label for metrics.
    #[must_use]
    pub const fn reason(&self) -> &'static str {
        match self {
            Self::Closed => "closed",
            Self::Peer(error) => error.reason(),
            Self::Forgotten(_) => "forgotten",
            Self::Unreachable(_) => "unreachable",
            Self::Memory => "memory",
            Self::Replaced => "replaced",
            Self::Moved => "moved",
        }
    }
}

/// What the driver and the users of a session share.
pub(super) struct Shared {
    state: Mutex<State>,
    /// A stream was opened by the peer, or the session is over.
    pub(super) news: Notify,
    ended: CancellationToken,
}

pub(super) struct State {
    pub(super) smux: smux::Session,
    pub(super) readers: HashMap<StreamId, Waker>,
    pub(super) writers: HashMap<StreamId, Waker>,
    pub(super) incoming: VecDeque<StreamId>,
    pub(super) carriers: Vec<Carrier>,
    /// Sessions and streams that somebody holds.
    holders: usize,
    pub(super) is_closing: bool,
    /// It ends with the last of its streams.
    pub(super) is_leaving: bool,
    pub(super) end: Option<SessionEnd>,
    pub(super) course: Course,
    driver: Option<Waker>,
}

impl State {
    /// The driver has something to do.
    pub(super) fn wake_driver(&mut self) {
        if let Some(driver) = self.driver.take() {
            driver.wake();
        }
    }

    pub(super) fn set_driver(&mut self, waker: &Waker) {
        if !self.driver.as_ref().is_some_and(|driver| driver.will_wake(waker)) {
            self.driver = Some(waker.clone());
        }
    }

    pub(super) fn wake_streams(&mut self) {
        self.readers.drain().chain(self.writers.drain()).for_each(|(_, waker)| waker.wake());
    }

    fn close(&mut self) {
        self.is_closing = true;
        for id in self.smux.streams().collect::<Vec<_>>() {
            self.smux.close(id);
        }
        self.wake_streams();
        self.wake_driver();
    }
}

impl Shared {
    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Hands what has happened to whoever waits for it.
    pub(super) fn tell(&self, state: &mut State) {
        while let Some(event) = state.smux.poll_event() {
            let waker = match event {
                smux::Event::Opened(id) if state.is_closing => {
                    state.smux.close(id);
                    None
                }
                smux::Event::Opened(id) => {
                    state.incoming.push_back(id);
                    self.news.notify_one();
                    None
                }
                smux::Event::Readable(id) => state.readers.remove(&id),
                smux::Event::Writable(id) => state.writers.remove(&id),
            };
            if let Some(waker) = waker {
                waker.wake();
            }
        }
    }

    /// The first reason stays.
    pub(super) fn end(&self, end: SessionEnd) {
        let mut state = self.lock();
        state.end.get_or_insert(end);
        state.carriers.clear();
        state.wake_streams();
        state.wake_driver();
        drop(state);
        self.ended.cancel();
        self.news.notify_one();
    }
}

/// Keeps the session open.
pub(super) struct Held(pub(super) Arc<Shared>);

impl Clone for Held {
    fn clone(&self) -> Self {
        self.0.lock().holders += 1;
        Self(Arc::clone(&self.0))
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.holders -= 1;
        if state.holders == 0 {
            state.close();
        }
    }
}

/// A handle to a session, which opens and accepts streams.
///
/// The session closes gracefully when all its handles and streams are dropped: data already written is still delivered.
#[derive(Clone)]
pub struct Session(pub(super) Held);

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Session").field("end", &self.0.0.lock().end).finish_non_exhaustive()
    }
}

impl Session {
    /// Creates the client side of a session. The caller must spawn the driver.
    pub fn client(config: SessionConfig) -> (Self, Driver) {
        let now = tokio::time::Instant::now().into_std();
        let smux = smux::Session::client(config.smux, now);
        Self::new(smux, Kcp::new(rand::random(), config.kcp, now), config.memory.as_ref(), true)
    }

    /// Creates the server side of a session. The caller must spawn the driver.
    ///
    /// `conversation` is the result of [`kcp::opens_session`] for the client's first packet.
    pub fn server(conversation: u32, config: SessionConfig) -> (Self, Driver) {
        let now = tokio::time::Instant::now().into_std();
        let smux = smux::Session::server(config.smux, now);
        Self::new(smux, Kcp::new(conversation, config.kcp, now), config.memory.as_ref(), false)
    }

    pub(super) fn new(smux: smux::Session, kcp: Kcp, memory: Option<&Memory>, is_client: bool) -> (Self, Driver) {
        let state = State {
            smux,
            readers: HashMap::new(),
            writers: HashMap::new(),
            incoming: VecDeque::new(),
            carriers: Vec::new(),
            holders: 1,
            is_closing: false,
            is_leaving: false,
            end: None,
            course: Course::default(),
            driver: None,
        };
        let shared = Arc::new(Shared { state: Mutex::new(state), news: Notify::new(), ended: CancellationToken::new() });
        let driver = Driver::new(Arc::clone(&shared), kcp, memory.map(Memory::share), is_client);
        (Self(Held(shared)), driver)
    }

    /// Returns the handle that adds carriers to the session.
    #[must_use]
    pub fn carriers(&self) -> Carriers {
        Carriers(Arc::clone(&self.0.0))
    }

    /// Opens a stream, which is writable immediately.
    ///
    /// # Errors
    ///
    /// Returns an [`OpenError`] if the session cannot have another stream.
    pub fn open(&self) -> Result<Stream, OpenError> {
        let id = self.0.0.lock().smux.open()?;
        Ok(Stream::new(self.0.clone(), id))
    }

    /// Whether new streams have a chance: the session goes on, and its node has not said farewell ([`Carriers::leave`]).
    pub(super) fn is_usable(&self) -> bool {
        let state = self.0.0.lock();
        state.end.is_none() && !state.is_closing && state.incoming.is_empty()
    }

    /// Waits for a stream that the peer opens. Returns `None` once the session has ended.
    ///
    /// Only one task may call this at a time.
    pub async fn accept(&self) -> Option<Stream> {
        loop {
            let (incoming, is_over) = {
                let mut state = self.0.0.lock();
                // What another process may go on with is left to it.
                let incoming = if matches!(state.course, Course::Here) { state.incoming.pop_front() } else { None };
                (incoming, state.end.is_some() || state.is_closing)
            };
            match incoming {
                Some(id) => return Some(Stream::new(self.0.clone(), id)),
                None if is_over => return None,
                None => self.0.0.news.notified().await,
            }
        }
    }
}

/// A handle that adds carriers to a session and can end it. It does not keep the session open.
#[derive(Clone)]
pub struct Carriers(pub(super) Arc<Shared>);

impl std::fmt::Debug for Carriers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Carriers").field("end", &self.end()).finish_non_exhaustive()
    }
}

impl Carriers {
    /// Adds a carrier to the session, and returns a future that completes when the carrier ends.
    ///
    /// `received` holds bytes already read from `io`, starting at a packet boundary. `first` is sent before any packet.
    /// If the session has ended, the carrier is dropped.
    pub fn carry<T: Io + 'static>(
        &self,
        io: T,
        received: BytesMut,
        first: BytesMut,
    ) -> impl Future<Output = Carried> + Send + use<T> {
        let (ended, end) = oneshot::channel();
        let carrier = Carrier::new(Box::new(io), received, first, ended);
        let mut state = self.0.lock();
        if state.end.is_none() {
            state.carriers.push(carrier);
            state.wake_driver();
        }
        drop(state);
        async move { end.await.unwrap_or_default() }
    }

    /// Drains a server session: asks the client to open no more streams, and ends when the last stream closes.
    ///
    /// The server signals this by opening a stream, which it does for no other purpose.
    pub fn leave(&self) {
        let mut state = self.0.lock();
        state.is_leaving = true;
        // A client that has said nothing yet has no streams either.
        if let Ok(farewell) = state.smux.open() {
            state.smux.close(farewell);
        }
        state.wake_driver();
    }

    /// Closes all streams gracefully, and then the session.
    pub fn close(&self) {
        self.0.lock().close();
        self.0.news.notify_one();
    }

    /// Ends the session immediately, without notifying the peer.
    pub fn abort(&self, end: SessionEnd) {
        self.0.end(end);
    }

    /// Returns why the session ended, or `None` if it is still open.
    #[must_use]
    pub fn end(&self) -> Option<SessionEnd> {
        self.0.lock().end
    }

    /// Waits until the session has ended.
    pub async fn ended(&self) {
        self.0.ended.cancelled().await;
    }
}
