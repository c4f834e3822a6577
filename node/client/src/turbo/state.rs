//! The state that a session's driver, handles and streams share. The lock guards only the streams; the driver owns KCP and the
//! active carriers.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;
use std::time::Duration;

use bytes::BufMut;
use causeway_proto::turbo::smux::{self, SessionError, StreamId};
use tokio::io::DuplexStream;
use tokio::sync::{Notify, oneshot};
use tokio_util::sync::CancellationToken;

use super::carrier::Carrier;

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

/// The migration state of a session.
#[derive(Default)]
pub(super) enum Migration {
    #[default]
    Here,
    /// A pause was requested, and the requester waits for the saved state.
    Stopping(oneshot::Sender<Vec<u8>>),
    Paused,
    /// The session has migrated. Holds the streams still in use here, each with its pipe to the new process once that
    /// exists.
    Elsewhere(HashMap<StreamId, Option<DuplexStream>>),
}

/// What the driver and the users of a session share.
pub(super) struct Shared {
    state: Mutex<State>,
    /// Notified when the peer opens a stream or the session ends.
    pub(super) incoming_or_ended: Notify,
    pub(super) ended: CancellationToken,
}

pub(super) struct State {
    pub(super) smux: smux::Session,
    pub(super) readers: HashMap<StreamId, Waker>,
    pub(super) writers: HashMap<StreamId, Waker>,
    pub(super) incoming: VecDeque<StreamId>,
    pub(super) carriers: Vec<Carrier>,
    /// The number of session handles and streams that keep the session open.
    holders: usize,
    pub(super) is_closing: bool,
    /// Set during a drain: the session ends with its last stream.
    pub(super) is_leaving: bool,
    pub(super) end: Option<SessionEnd>,
    pub(super) migration: Migration,
    driver: Option<Waker>,
}

impl State {
    /// Wakes the driver's task.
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

    pub(super) fn close(&mut self) {
        self.is_closing = true;
        for id in self.smux.streams().collect::<Vec<_>>() {
            self.smux.close(id);
        }
        self.wake_streams();
        self.wake_driver();
    }

    /// The streams that were opened or accepted in this process.
    pub(super) fn used(&self) -> impl Iterator<Item = StreamId> {
        self.smux.streams().filter(|id| !self.incoming.contains(id))
    }

    /// Serialises the session for another process. `received` holds the bytes that precede those in `kcp`.
    pub(super) fn save(&self, kcp: Vec<u8>, received: &[u8]) -> Vec<u8> {
        let used: Vec<StreamId> = self.used().collect();
        let mut out = Vec::new();
        for part in [&kcp, received] {
            out.put_u32(part.len() as u32);
            out.put_slice(part);
        }
        out.put_u32(used.len() as u32);
        used.iter().for_each(|id| out.put_u32(id.0));
        out.extend(self.smux.to_bytes());
        out
    }
}

impl Shared {
    /// The state of a new session, counted as having one holder.
    pub(super) fn new(smux: smux::Session) -> Arc<Self> {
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
            migration: Migration::default(),
            driver: None,
        };
        Arc::new(Self { state: Mutex::new(state), incoming_or_ended: Notify::new(), ended: CancellationToken::new() })
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Wakes the tasks that wait for the pending smux events.
    pub(super) fn dispatch_events(&self, state: &mut State) {
        while let Some(event) = state.smux.poll_event() {
            let waker = match event {
                smux::Event::Opened(id) if state.is_closing => {
                    state.smux.close(id);
                    None
                }
                smux::Event::Opened(id) => {
                    state.incoming.push_back(id);
                    self.incoming_or_ended.notify_one();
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

    /// Ends the session. Only the first reason is kept.
    pub(super) fn end(&self, end: SessionEnd) {
        let mut state = self.lock();
        state.end.get_or_insert(end);
        state.carriers.clear();
        state.wake_streams();
        state.wake_driver();
        drop(state);
        self.ended.cancel();
        self.incoming_or_ended.notify_one();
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
