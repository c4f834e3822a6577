//! Reads a connection: parses everything the socket gave, then wakes each touched destination once.

use std::io;
use std::pin::{Pin, pin};
use std::time::Instant;

use bytes::BytesMut;
use futures::future::poll_fn;
use tokio::io::AsyncRead;
use tokio_util::io::poll_read_buf;
use tokio_util::sync::CancellationToken;

use super::{buffers, wake};

/// Decodes the frames of one connection and acts on them. Synchronous: whatever it sends is queued.
pub trait FrameHandler: Send {
    /// Why the connection must end.
    type Refusal: Send;

    /// Bytes arrived: proof that the other side lives.
    fn received(&mut self, now: Instant);

    /// Decodes one frame from the front of `buffer` and acts on it; false if the buffer holds no whole frame.
    ///
    /// # Errors
    /// The refusal that ends the connection.
    fn handle_frame(&mut self, buffer: &mut BytesMut, now: Instant) -> Result<bool, Self::Refusal>;

    /// Until when nothing more may be taken from the connection: its other side then waits in TCP, and nothing is dropped.
    fn paused_until(&self) -> Option<Instant> {
        None
    }

    /// How many bytes are handled before other tasks of the thread get their turn.
    fn turn_bytes(&self) -> usize {
        LINK_TURN_BYTES
    }
}

/// How reading ended.
#[derive(Debug)]
pub enum ReaderEnd<R> {
    /// The other side closed; `clean` if at a frame's border.
    Eof {
        /// No part of a frame was waiting.
        clean: bool,
    },
    /// The transport failed.
    Io(io::Error),
    /// The handler refused a frame.
    Refused(R),
    /// The connection was told to end.
    Cancelled,
}

/// The turn of a connection that carries the packets of many clients.
pub(crate) const LINK_TURN_BYTES: usize = 256 * 1024;

/// The turn of a client: about what fills its destination's lane, so that it gets no more while that one is blocked.
pub(crate) const CLIENT_TURN_BYTES: usize = 32 * 1024;

/// The least that a frame, or a burst of them, takes from a turn.
const FRAME_COST: usize = 1024;

/// Reads until the connection ends. `pending` holds bytes that came before.
pub async fn run<R, H>(mut io: R, mut pending: BytesMut, handler: &mut H, cancel: &CancellationToken) -> ReaderEnd<H::Refusal>
where
    R: AsyncRead + Unpin,
    H: FrameHandler,
{
    let mut cancelled = pin!(cancel.cancelled());
    let whole_turn = handler.turn_bytes();
    // What is left of the turn. It spans reads: Tokio would allow 128 of them, during which no writer learns that its socket has room.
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

/// Handles every whole frame of `pending`, yielding between turns; until when the handler wants a pause, if it does.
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
        let now = now();
        if !wake::after(|| handle_turn(pending, handler, turn, now))? {
            return Ok(handler.paused_until().filter(|until| *until > now));
        }
    }
    Ok(None)
}

/// Handles frames until the turn is over, which it is early when a lane fills: its writer must run before the lane overflows.
/// Returns false if no whole frame is left, or the handler wants a pause.
fn handle_turn<H: FrameHandler>(
    pending: &mut BytesMut,
    handler: &mut H,
    turn: &mut usize,
    now: Instant,
) -> Result<bool, H::Refusal> {
    while *turn > 0 {
        let len = pending.len();
        if handler.paused_until().is_some_and(|until| until > now) || !handler.handle_frame(pending, now)? {
            return Ok(false);
        }
        *turn = if wake::take_filling() { 0 } else { turn.saturating_sub(FRAME_COST.max(len - pending.len())) };
    }
    Ok(handler.paused_until().is_none_or(|until| until <= now))
}

/// Reads what is there into `pending`, holding read memory only while bytes are at hand. Calls `waits` if nothing is.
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

/// Tokio's clock, so that paused time reaches the handlers.
fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}
