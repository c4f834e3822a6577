//! Reads a connection: handles all frames of a read, and then wakes each destination's writer once.

use std::io;
use std::pin::{Pin, pin};
use std::time::Instant;

use bytes::BytesMut;
use futures::future::poll_fn;
use tokio::io::AsyncRead;
use tokio_util::io::poll_read_buf;
use tokio_util::sync::CancellationToken;

use super::cancelled::cancelled;
use super::{buffers, wake};
use crate::base::lifecycle::clock::now;

/// Decodes and handles the frames of one connection. It is synchronous, so it can only queue its output.
pub(crate) trait FrameHandler: Send {
    /// Why the connection must close.
    type Refusal: Send;

    /// Called when bytes arrive, which proves that the peer is live.
    fn received(&mut self, now: Instant);

    /// Decodes and handles the first frame in `buffer`. Returns false if there is no complete frame.
    ///
    /// # Errors
    /// The refusal that closes the connection.
    fn handle_frame(&mut self, buffer: &mut BytesMut, now: Instant) -> Result<bool, Self::Refusal>;

    /// When reading may resume, if it must pause. TCP then applies backpressure, and nothing is dropped.
    fn paused_until(&self) -> Option<Instant> {
        None
    }

    /// How many bytes to handle before yielding to other tasks.
    fn turn_bytes(&self) -> usize {
        LINK_TURN_BYTES
    }
}

/// How reading ended.
#[derive(Debug)]
pub(crate) enum ReaderEnd<R> {
    /// The peer closed the connection.
    Eof {
        /// It closed at a frame boundary.
        clean: bool,
    },
    /// The transport failed.
    Io(io::Error),
    /// The handler refused a frame.
    Refused(R),
    /// The connection was cancelled.
    Cancelled,
}

/// The bytes between yields, for a connection that carries the packets of many clients.
pub(crate) const LINK_TURN_BYTES: usize = 256 * 1024;

/// The bytes between yields for a client: about what fills its destination's queue, so that it gets no more while that one is
/// blocked.
pub(crate) const CLIENT_TURN_BYTES: usize = 32 * 1024;

/// The minimum that a frame or a burst counts towards a turn.
const FRAME_COST: usize = 1024;

/// Reads until the connection closes. `pending` holds the bytes that were already read.
pub(crate) async fn run<R, H>(
    mut io: R,
    mut pending: BytesMut,
    handler: &mut H,
    cancel: &CancellationToken,
) -> ReaderEnd<H::Refusal>
where
    R: AsyncRead + Unpin,
    H: FrameHandler,
{
    let mut cancelled = pin!(cancelled(cancel));
    let whole_turn = handler.turn_bytes();
    // The bytes left until the next yield. It spans reads, because Tokio would allow 128 of them, during which no writer learns
    // that its socket is writable.
    let mut turn = whole_turn;
    loop {
        match handle_all(&mut pending, handler, &mut turn).await {
            Ok(None) => {}
            Ok(Some(until)) => {
                buffers::release_read_room(&mut pending);
                tokio::select! {
                    biased;
                    () = &mut cancelled => return ReaderEnd::Cancelled,
                    () = Box::pin(tokio::time::sleep_until(until.into())) => continue,
                }
            }
            Err(refusal) => return ReaderEnd::Refused(refusal),
        }
        let read = tokio::select! {
            biased;
            () = &mut cancelled => return ReaderEnd::Cancelled,
            // Cancel safe: whatever was read is in `pending`.
            read = fill(&mut io, &mut pending, || turn = whole_turn) => read,
        };
        match read {
            Ok(0) => return ReaderEnd::Eof { clean: pending.is_empty() },
            Ok(_) => handler.received(now()),
            Err(error) => return ReaderEnd::Io(error),
        }
    }
}

/// Handles every complete frame in `pending`, yielding between turns. If the handler pauses, returns when to resume.
async fn handle_all<H: FrameHandler>(
    pending: &mut BytesMut,
    handler: &mut H,
    turn: &mut usize,
) -> Result<Option<Instant>, H::Refusal> {
    while !pending.is_empty() {
        if *turn == 0 {
            tokio::task::yield_now().await;
            *turn = handler.turn_bytes();
        }
        match wake::after(|| handle_turn(pending, handler, turn, now()))? {
            TurnEnd::Spent => {}
            TurnEnd::NoFrame => break,
            TurnEnd::Paused(until) => return Ok(Some(until)),
        }
    }
    Ok(None)
}

enum TurnEnd {
    /// Its bytes are used up, or a queue is filling, whose writer must run before it overflows.
    Spent,
    /// No complete frame is left.
    NoFrame,
    Paused(Instant),
}

fn handle_turn<H: FrameHandler>(
    pending: &mut BytesMut,
    handler: &mut H,
    turn: &mut usize,
    now: Instant,
) -> Result<TurnEnd, H::Refusal> {
    let mut had_frame = true;
    loop {
        // First, because the last frame of a turn or the skipped bytes of an incomplete one can also exceed a rate limit.
        if let Some(until) = handler.paused_until().filter(|until| *until > now) {
            return Ok(TurnEnd::Paused(until));
        }
        if !had_frame {
            return Ok(TurnEnd::NoFrame);
        }
        if *turn == 0 {
            return Ok(TurnEnd::Spent);
        }
        let len = pending.len();
        had_frame = handler.handle_frame(pending, now)?;
        if had_frame {
            *turn = if wake::take_filling() { 0 } else { turn.saturating_sub(FRAME_COST.max(len - pending.len())) };
        }
    }
}

/// Reads into `pending`. While no data is available, releases the read buffer and calls `waits`.
fn fill(
    io: &mut (impl AsyncRead + Unpin),
    pending: &mut BytesMut,
    mut waits: impl FnMut(),
) -> impl Future<Output = io::Result<usize>> {
    poll_fn(move |cx| {
        buffers::ensure_read_room(pending);
        let read = poll_read_buf(Pin::new(&mut *io), cx, pending);
        if read.is_pending() {
            buffers::release_read_room(pending);
            waits();
        }
        read
    })
}
