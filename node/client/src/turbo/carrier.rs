//! One connection of a session, as its driver sees it: packets in, bytes out, and an end that is never an error of the session.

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

/// Most bytes of packets that a connection gets before anything has come by it: who cuts it takes all that is under way.
const UNPROVEN_LEN_MAX: usize = 32 * 1024;
/// Room made for one read.
const READ_LEN: usize = 32 * 1024;
/// Bytes of packets made for one write.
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
    /// `read` holds what was received before the carrier came here, and nobody has looked at it.
    is_unread: bool,
    pub(super) out: BytesMut,
    has_written: bool,
    /// Bytes of packets made for it so far.
    made: usize,
    is_unflushed: bool,
    pub(super) carried: Carried,
    /// Timeouts of the session when it came.
    pub(super) timeouts_before: u64,
    /// A newer one took over; this one is read until then.
    pub(super) retires_at: Option<Instant>,
    ended: Option<oneshot::Sender<Carried>>,
}

impl Carrier {
    /// `received` was read from `io` already, and begins with a packet; `first` goes out before all packets.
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

    /// Receives something; [`Self::next_packet`] then has what became complete. An error is the end, orderly or not.
    pub(super) fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if mem::take(&mut self.is_unread) {
            return Poll::Ready(Ok(()));
        }
        self.read.reserve(READ_LEN);
        let read = poll_read_buf(Pin::new(&mut self.io), cx, &mut self.read);
        if read.is_pending() && self.read.is_empty() {
            // While nothing comes, nothing is held.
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

    /// Whether it belongs elsewhere: what it brings first opens another conversation.
    pub(super) fn opens_other(&self, conversation: u32) -> bool {
        let first = if self.carried.was_heard { None } else { peek(&self.read).ok().flatten() };
        first.and_then(opens_session).is_some_and(|other| other != conversation)
    }

    /// Gives the connection back to whoever brought it.
    pub(super) fn give_back(&mut self) {
        let io = mem::replace(&mut self.io, Box::new(empty()));
        let (received, first) = (mem::take(&mut self.read), mem::take(&mut self.out));
        self.carried.returned = Some(Returned { io, received, first });
    }

    /// Whether packets made now go out at once. The first ones go together with what precedes them.
    pub(super) fn takes_more(&self) -> bool {
        (self.out.is_empty() || !self.has_written) && (self.carried.was_heard || self.made < UNPROVEN_LEN_MAX)
    }

    /// Lets `make` append packets as long as it has some, up to the length of one write.
    pub(super) fn fill(&mut self, mut make: impl FnMut(&mut BytesMut) -> bool) {
        let before = self.out.len();
        while self.out.len() < WRITE_LEN && make(&mut self.out) {}
        self.made += self.out.len() - before;
    }

    /// Writes a part of what is due; `false` if nothing is.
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
            // Whoever brought it need not wait for its end.
            drop(ended.send(mem::take(&mut self.carried)));
        }
    }
}
