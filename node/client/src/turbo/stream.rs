//! One stream of a session.

use std::io;
use std::pin::Pin;
use std::sync::MutexGuard;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use causeway_proto::turbo::smux::StreamId;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::time::{Sleep, sleep};

use super::state::{Held, Migration, SessionEnd, State};

/// How long a write may block after the peer's end of stream. The original Go smux silently stops reading a stream that it has
/// closed.
const WRITE_AFTER_END_MAX: Duration = Duration::from_secs(30);
/// How long a write may block after the end of stream from a peer that supports half-close. Such a peer has probably only paused.
const WRITE_AFTER_HALF_CLOSE_MAX: Duration = Duration::from_secs(3600);

/// Most bytes read at once.
const READ_LEN_MAX: usize = 32 * 1024;

/// A byte stream that survives the loss of the underlying connections.
///
/// Dropping it closes both directions. Data already written is still delivered.
pub struct Stream {
    held: Held,
    id: StreamId,
    /// Whether the peer has closed its direction.
    is_ended: bool,
    write_deadline: Option<Pin<Box<Sleep>>>,
    /// The pipe that carries the stream after its session has migrated.
    elsewhere: Option<DuplexStream>,
}

impl std::fmt::Debug for Stream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Stream").field("id", &self.id).finish_non_exhaustive()
    }
}

/// Whether the reading or the writing task is waiting.
#[derive(Clone, Copy)]
enum Waits {
    Reader,
    Writer,
}

fn over(end: SessionEnd) -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, end)
}

fn wait(state: &mut State, id: StreamId, waits: Waits, cx: &Context<'_>) {
    let waiting = match waits {
        Waits::Reader => &mut state.readers,
        Waits::Writer => &mut state.writers,
    };
    waiting.insert(id, cx.waker().clone());
}

impl Stream {
    pub(super) const fn new(held: Held, id: StreamId) -> Self {
        Self { held, id, is_ended: false, write_deadline: None, elsewhere: None }
    }
}

/// Where a stream is now.
enum Backend<'a> {
    Here(MutexGuard<'a, State>),
    Elsewhere(Pin<&'a mut DuplexStream>),
}

/// Returns where the stream's I/O goes. Pending while a migration is in progress.
fn poll_backend<'a>(
    held: &'a Held,
    id: StreamId,
    elsewhere: &'a mut Option<DuplexStream>,
    waits: Waits,
    cx: &Context<'_>,
) -> Poll<io::Result<Backend<'a>>> {
    if elsewhere.is_none() {
        let mut state = held.0.lock();
        match &mut state.migration {
            Migration::Here => return Poll::Ready(Ok(Backend::Here(state))),
            Migration::Elsewhere(streams) => match streams.get(&id) {
                Some(Some(_)) => *elsewhere = streams.remove(&id).flatten(),
                Some(None) => {}
                None => return Poll::Ready(Err(over(SessionEnd::Moved))),
            },
            Migration::Stopping(_) | Migration::Paused => {}
        }
        if elsewhere.is_none() {
            wait(&mut state, id, waits, cx);
        }
    }
    elsewhere.as_mut().map_or(Poll::Pending, |elsewhere| Poll::Ready(Ok(Backend::Elsewhere(Pin::new(elsewhere)))))
}

impl AsyncRead for Stream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let room = buf.remaining().min(READ_LEN_MAX);
        if room == 0 {
            return Poll::Ready(Ok(()));
        }
        let mut state = match ready!(poll_backend(&this.held, this.id, &mut this.elsewhere, Waits::Reader, cx))? {
            Backend::Here(state) => state,
            Backend::Elsewhere(stream) => return stream.poll_read(cx, buf),
        };
        let Some(len) = state.smux.read(this.id, buf.initialize_unfilled_to(room)) else {
            if let Some(end) = state.end {
                return Poll::Ready(Err(over(end)));
            }
            wait(&mut state, this.id, Waits::Reader, cx);
            return Poll::Pending;
        };
        if len == 0 && state.is_closing && !this.is_ended {
            // This side has closed the session; the peer has not finished the stream.
            return Poll::Ready(Err(over(SessionEnd::Closed)));
        }
        if len > 0 {
            // The read may require a window update, and may make room for more data.
            state.wake_driver();
        }
        drop(state);
        buf.advance(len);
        this.is_ended |= len == 0;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        if bytes.is_empty() {
            return Poll::Ready(Ok(0));
        }
        let mut state = match ready!(poll_backend(&this.held, this.id, &mut this.elsewhere, Waits::Writer, cx))? {
            Backend::Here(state) => state,
            Backend::Elsewhere(stream) => return stream.poll_write(cx, bytes),
        };
        if let Some(end) = state.end {
            return Poll::Ready(Err(over(end)));
        }
        let len = state.smux.write(this.id, bytes).map_err(|error| io::Error::new(io::ErrorKind::BrokenPipe, error))?;
        if len > 0 {
            state.wake_driver();
            drop(state);
            this.write_deadline = None;
            return Poll::Ready(Ok(len));
        }
        wait(&mut state, this.id, Waits::Writer, cx);
        let limit = if state.smux.has_half_close() { WRITE_AFTER_HALF_CLOSE_MAX } else { WRITE_AFTER_END_MAX };
        drop(state);
        if this.is_ended {
            let write_deadline = this.write_deadline.get_or_insert_with(|| Box::pin(sleep(limit)));
            if write_deadline.as_mut().poll(cx).is_ready() {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
        }
        Poll::Pending
    }

    fn poll_flush(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The driver sends written data without a flush.
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let mut state = match ready!(poll_backend(&this.held, this.id, &mut this.elsewhere, Waits::Writer, cx))? {
            Backend::Here(state) => state,
            Backend::Elsewhere(stream) => return stream.poll_shutdown(cx),
        };
        state.smux.finish(this.id);
        state.wake_driver();
        Poll::Ready(Ok(()))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        let mut state = self.held.0.lock();
        if let Migration::Elsewhere(streams) = &mut state.migration {
            streams.remove(&self.id);
        }
        state.smux.close(self.id);
        state.readers.remove(&self.id);
        state.writers.remove(&self.id);
        state.wake_driver();
    }
}
