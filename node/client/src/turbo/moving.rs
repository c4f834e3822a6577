//! Migration of a session to another process, transparently to the local users of its streams.
//!
//! The session is first [paused](Carriers::stand_still), and [handed over](Standing::give_away) only once the other
//! process has its state. It can resume here before the handover and never after it, so a failure cannot lose or
//! duplicate data.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::BytesMut;
use causeway_proto::codec::{Reader, UnexpectedEnd};
use causeway_proto::turbo::kcp::{Kcp, StateError};
use causeway_proto::turbo::smux::{self, SavedError, StreamId};
use tokio::io::{DuplexStream, duplex};
use tokio::sync::oneshot;

use super::driver::Driver;
use super::session::{Carriers, Session, SessionConfig};
use super::state::{Migration, Shared};
use super::stream::Stream;

/// Buffer size, in each direction, of the pipe to a stream whose session has migrated.
const PIPE_LEN: usize = 64 * 1024;

/// The saved state of a session is invalid. This type is internal to nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// The state is truncated.
    #[error("the saved session state is truncated")]
    Short,
    /// The KCP state is invalid.
    #[error(transparent)]
    Packets(#[from] StateError),
    /// The smux state is invalid.
    #[error(transparent)]
    Streams(#[from] SavedError),
}

impl From<UnexpectedEnd> for RestoreError {
    fn from(_: UnexpectedEnd) -> Self {
        Self::Short
    }
}

impl Carriers {
    /// Pauses the session for migration until the returned guard is dropped. This method is internal to nodes.
    ///
    /// Carriers and streams wait in the meantime. Returns `None` if the session has ended or is already paused.
    pub async fn stand_still(&self) -> Option<Standing> {
        let (stopped, state) = oneshot::channel();
        let mut standing = {
            let mut state = self.0.lock();
            if state.end.is_some() || !matches!(state.migration, Migration::Here) {
                return None;
            }
            state.migration = Migration::Stopping(stopped);
            state.wake_driver();
            Standing { shared: Arc::clone(&self.0), state: Vec::new() }
        };
        standing.state = state.await.ok()?;
        Some(standing)
    }
}

/// A guard that keeps a session paused for migration. Dropping it resumes the session.
///
/// This type is internal to nodes.
pub struct Standing {
    shared: Arc<Shared>,
    state: Vec<u8>,
}

impl std::fmt::Debug for Standing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Standing").field("len", &self.state.len()).finish_non_exhaustive()
    }
}

impl Standing {
    /// Returns the serialised state for [`Session::restore`]. It includes buffered application data.
    #[must_use]
    pub fn state(&self) -> &[u8] {
        &self.state
    }

    /// Returns the number of streams that are in use in this process.
    #[must_use]
    pub fn streams(&self) -> usize {
        self.shared.lock().used().count()
    }

    /// Ends the session in this process permanently, so that another process can resume it.
    ///
    /// Returns `None` if the session ended while it was paused; it must then not be resumed elsewhere.
    #[must_use]
    pub fn give_away(self) -> Option<Away> {
        let mut state = self.shared.lock();
        if state.end.is_some() {
            return None;
        }
        state.migration = Migration::Elsewhere(state.used().map(|id| (id, None)).collect());
        state.wake_driver();
        drop(state);
        Some(Away(Arc::clone(&self.shared)))
    }
}

impl Drop for Standing {
    fn drop(&mut self) {
        let mut state = self.shared.lock();
        if matches!(state.migration, Migration::Stopping(_) | Migration::Paused) {
            state.migration = Migration::Here;
            state.wake_streams();
            state.wake_driver();
            self.shared.incoming_or_ended.notify_one();
        }
    }
}

/// The local streams of a session that has migrated. Dropping it aborts those not passed to [`Self::go_on`].
///
/// This type is internal to nodes.
pub struct Away(Arc<Shared>);

impl std::fmt::Debug for Away {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Away").finish_non_exhaustive()
    }
}

impl Away {
    /// Returns a pipe to the local user of stream `id`, for the caller to forward to the session's new process.
    ///
    /// Returns `None` if the stream is no longer in use or already has a pipe.
    #[must_use]
    pub fn go_on(&self, id: StreamId) -> Option<DuplexStream> {
        let mut state = self.0.lock();
        let Migration::Elsewhere(streams) = &mut state.migration else { return None };
        let waits = streams.get_mut(&id).filter(|joined| joined.is_none())?;
        let (near, far) = duplex(PIPE_LEN);
        *waits = Some(near);
        state.wake_streams();
        Some(far)
    }
}

impl Drop for Away {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        if let Migration::Elsewhere(streams) = &mut state.migration {
            streams.retain(|_, joined| joined.is_some());
            state.wake_streams();
        }
    }
}

/// A session that has migrated to this process. This type is internal to nodes.
#[derive(Debug)]
#[non_exhaustive]
pub struct Restored {
    /// The restored session.
    pub session: Session,
    /// The session's driver, which the caller must spawn.
    pub driver: Driver,
    /// The streams that are in use in the previous process, by ID. Other streams come from [`Session::accept`].
    pub streams: Vec<(StreamId, Stream)>,
}

impl Session {
    /// Resumes a server session that another process [handed over](Standing::give_away). This function is internal to
    /// nodes.
    ///
    /// # Errors
    ///
    /// Returns a [`RestoreError`] if `state` is invalid.
    pub fn restore(state: &[u8], config: SessionConfig) -> Result<Restored, RestoreError> {
        let now = tokio::time::Instant::now().into_std();
        let mut reader = Reader::new(state);
        let mut part = || {
            let len = reader.u32()?;
            reader.bytes(len as usize)
        };
        let (kcp, received) = (Kcp::restore(part()?, now)?, BytesMut::from(part()?));
        let mut used = Vec::new();
        for _ in 0..reader.u32()? {
            used.push(StreamId(reader.u32()?));
        }
        let smux = smux::Session::from_bytes(reader.rest(), config.smux, now)?;
        let mut unused: BTreeSet<StreamId> = smux.streams().collect();
        used.retain(|id| unused.remove(id));
        let (session, driver) = Self::new(smux, kcp, config.memory.as_ref(), false);
        session.0.0.lock().incoming.extend(unused);
        let streams = used.into_iter().map(|id| (id, Stream::new(session.0.clone(), id))).collect();
        Ok(Restored { session, driver: driver.with_received(received), streams })
    }
}
