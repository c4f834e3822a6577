//! One carrier connection of a session. It decodes incoming packets and buffers outgoing ones. Losing a carrier is not
//! an error of the session.

use std::fmt;
use std::io;
use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::{Buf, Bytes, BytesMut};
use causeway_proto::turbo::carrier::{Decoder, peek};
use causeway_proto::turbo::kcp::opens_session;
use tokio::io::{AsyncRead, AsyncWrite, empty};
use tokio::sync::oneshot;
use tokio_util::io::poll_read_buf;

/// Maximum packet bytes sent on a carrier before anything has arrived on it. Data in flight is lost if the carrier is
/// cut.
const UNPROVEN_LEN_MAX: usize = 32 * 1024;
/// Buffer space reserved for each read.
const READ_LEN: usize = 32 * 1024;
/// Packet bytes generated for one write.
const WRITE_LEN: usize = 32 * 1024;

/// A byte stream that can carry a session.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// The outcome of a carrier that has ended.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Carried {
    /// Whether the carrier delivered at least one valid packet of the session.
    pub was_heard: bool,
    /// The connection, if its first packet opens a different session.
    pub returned: Option<Returned>,
}

/// A connection that belongs to a different session, with the arguments to pass to that session's
/// [`Carriers::carry`](super::Carriers::carry).
///
/// This type is internal to nodes.
pub struct Returned {
    /// The connection.
    pub io: Box<dyn Io>,
    /// The bytes already read, starting with the packet that opens the session.
    pub received: BytesMut,
    /// The bytes that must be sent before any packet.
    pub first: BytesMut,
}

impl fmt::Debug for Returned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Returned").finish_non_exhaustive()
    }
}

pub(super) struct Carrier {
    pub(super) id: u64,
    io: Box<dyn Io>,
    decoder: Decoder,
    read: BytesMut,
    /// Set while `read` holds unprocessed bytes that were received before the carrier was added.
    is_unread: bool,
    pub(super) out: BytesMut,
    has_written: bool,
    /// Packet bytes generated for this carrier so far.
    made: usize,
    is_unflushed: bool,
    pub(super) carried: Carried,
    /// The session's count of retransmission timeouts when this carrier was added.
    pub(super) timeouts_before: u64,
    /// When to close this carrier. Set once a newer carrier has taken over; this one is still read until that time.
    pub(super) retires_at: Option<Instant>,
    ended: Option<oneshot::Sender<Carried>>,
}

impl Carrier {
    /// `received` was already read from `io`, and starts at a packet boundary. `first` is sent before any packet.
    pub(super) fn new(io: Box<dyn Io>, received: BytesMut, first: BytesMut, ended: oneshot::Sender<Carried>) -> Self {
        Self {
            id: 0,
            io,
            decoder: Decoder::new(),
            is_unread: !received.is_empty(),
            read: received,
            out: first,
            has_written: false,
            made: 0,
            is_unflushed: false,
            carried: Carried::default(),
            timeouts_before: 0,
            retires_at: None,
            ended: Some(ended),
        }
    }

    /// Reads more bytes, whose complete packets [`Self::next_packet`] then returns. Any close, graceful or not, is an
    /// error.
    pub(super) fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if mem::take(&mut self.is_unread) {
            return Poll::Ready(Ok(()));
        }
        self.read.reserve(READ_LEN);
        let read = poll_read_buf(Pin::new(&mut self.io), cx, &mut self.read);
        if read.is_pending() && self.read.is_empty() {
            // An idle carrier holds no buffer.
            self.read = BytesMut::new();
        }
        if ready!(read)? == 0 {
            return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
        }
        Poll::Ready(Ok(()))
    }

    pub(super) fn next_packet(&mut self) -> Option<Bytes> {
        self.decoder.decode(&mut self.read)
    }

    /// Whether the carrier's first packet opens a different conversation, so that it belongs to another session.
    pub(super) fn opens_other(&self, conversation: u32) -> bool {
        let first = if self.carried.was_heard { None } else { peek(&self.read).ok().flatten() };
        first.and_then(opens_session).is_some_and(|other| other != conversation)
    }

    /// Returns the connection to the caller that added it.
    pub(super) fn give_back(&mut self) {
        let io = mem::replace(&mut self.io, Box::new(empty()));
        let (received, first) = (mem::take(&mut self.read), mem::take(&mut self.out));
        self.carried.returned = Some(Returned { io, received, first });
    }

    /// Whether new packets could be written at once. The first packets share a write with the bytes that precede them.
    pub(super) fn takes_more(&self) -> bool {
        (self.out.is_empty() || !self.has_written) && (self.carried.was_heard || self.made < UNPROVEN_LEN_MAX)
    }

    /// Calls `make` to append packets until it has none left or one write is full.
    pub(super) fn fill(&mut self, mut make: impl FnMut(&mut BytesMut) -> bool) {
        let before = self.out.len();
        while self.out.len() < WRITE_LEN && make(&mut self.out) {}
        self.made += self.out.len() - before;
    }

    /// Writes or flushes part of the pending output. Returns `false` if there is none.
    pub(super) fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<bool>> {
        if !self.out.is_empty() {
            let written = ready!(Pin::new(&mut self.io).poll_write(cx, &self.out))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.out.advance(written);
            (self.has_written, self.is_unflushed) = (true, true);
            return Poll::Ready(Ok(true));
        }
        if self.is_unflushed {
            ready!(Pin::new(&mut self.io).poll_flush(cx))?;
            self.is_unflushed = false;
        }
        Poll::Ready(Ok(false))
    }
}

impl Drop for Carrier {
    fn drop(&mut self) {
        if let Some(ended) = self.ended.take() {
            // The caller that added the carrier may have stopped waiting.
            drop(ended.send(mem::take(&mut self.carried)));
        }
    }
}
