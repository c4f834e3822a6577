//! The handles of a session: [`Session`] for its streams and [`Carriers`] for its connections.

use std::sync::Arc;

use bytes::BytesMut;
use causeway_proto::turbo::kcp::{self, Kcp};
use causeway_proto::turbo::smux::{self, OpenError};
use tokio::sync::oneshot;

use super::carrier::{Carried, Carrier, Io};
use super::driver::Driver;
use super::memory::Memory;
use super::state::{Held, Migration, SessionEnd, Shared};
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
        let shared = Shared::new(smux);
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
        let mut state = self.0.0.lock();
        let id = state.smux.open()?;
        state.wake_driver();
        drop(state);
        Ok(Stream::new(self.0.clone(), id))
    }

    /// Whether new streams can be opened: the session is open, and its node has not announced a drain
    /// ([`Carriers::leave`]).
    pub(crate) fn is_usable(&self) -> bool {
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
                // During a migration, streams that are not yet accepted are left to the new process.
                let incoming = if matches!(state.migration, Migration::Here) { state.incoming.pop_front() } else { None };
                (incoming, state.end.is_some() || state.is_closing)
            };
            match incoming {
                Some(id) => return Some(Stream::new(self.0.clone(), id)),
                None if is_over => return None,
                None => self.0.0.incoming_or_ended.notified().await,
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
        // If the client has sent nothing yet, it has no streams and needs no notice.
        if let Ok(farewell) = state.smux.open() {
            state.smux.close(farewell);
        }
        state.wake_driver();
    }

    /// Closes all streams gracefully, and then the session.
    pub fn close(&self) {
        self.0.lock().close();
        self.0.incoming_or_ended.notify_one();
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
