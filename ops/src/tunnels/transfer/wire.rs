//! A connection as a blocking byte stream, for the thread that reads or writes the files.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use tokio::io::AsyncWrite;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_util::sync::PollSender;

use crate::base::failure::Failure;

/// Queued chunks in each direction.
const OUTGOING_MAX: usize = 8;
const INCOMING_MAX: usize = 64;

/// Small messages are collected up to this size.
const PENDING_MAX: usize = 64 << 10;

/// Why the protocol has stopped.
#[derive(Debug)]
pub(super) enum Stopped {
    /// The connection has ended. `Link::run` reports the reason.
    Disconnected,
    /// A failure at this end, which the peer is informed of.
    Failed(Failure),
}

impl From<Failure> for Stopped {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

/// The ends of the queues that the network connection (`Link`) uses.
pub(super) struct Queues {
    pub(super) incoming: mpsc::Sender<Bytes>,
    pub(super) outgoing: mpsc::Receiver<Vec<u8>>,
}

/// Writes to the incoming queue. What the protocol no longer reads is discarded.
pub(super) struct IncomingWriter(pub(super) PollSender<Bytes>);

impl AsyncWrite for IncomingWriter {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        if ready!(self.0.poll_reserve(cx)).is_ok() {
            drop(self.0.send_item(Bytes::copy_from_slice(data)));
        }
        Poll::Ready(Ok(data.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.close();
        Poll::Ready(Ok(()))
    }
}

/// The ends of the queues that the protocol thread uses, as a blocking byte stream.
pub(super) struct Wire {
    incoming: mpsc::Receiver<Bytes>,
    outgoing: mpsc::Sender<Vec<u8>>,
    received: Bytes,
    pending: Vec<u8>,
}

impl Wire {
    pub(super) fn new() -> (Self, Queues) {
        let ((to_wire, incoming), (outgoing, from_wire)) = (mpsc::channel(INCOMING_MAX), mpsc::channel(OUTGOING_MAX));
        let wire = Self { incoming, outgoing, received: Bytes::new(), pending: Vec::new() };
        (wire, Queues { incoming: to_wire, outgoing: from_wire })
    }

    /// Writes a small message. It is sent with the next read or flush at the latest.
    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<(), Stopped> {
        self.pending.extend_from_slice(bytes);
        if self.pending.len() < PENDING_MAX { Ok(()) } else { self.flush() }
    }

    /// Sends `chunk` without copying it.
    pub(super) fn write_chunk(&mut self, chunk: Vec<u8>) -> Result<(), Stopped> {
        self.flush()?;
        self.pending = chunk;
        self.flush()
    }

    pub(super) fn flush(&mut self) -> Result<(), Stopped> {
        if self.pending.is_empty() {
            return Ok(());
        }
        self.outgoing.blocking_send(std::mem::take(&mut self.pending)).map_err(|_| Stopped::Disconnected)
    }

    /// Fails if the connection has ended, so that long work without I/O can stop early.
    pub(super) fn check(&self) -> Result<(), Stopped> {
        if self.outgoing.is_closed() { Err(Stopped::Disconnected) } else { Ok(()) }
    }

    /// Blocks until `future` completes or the connection ends.
    pub(super) fn wait_for<T>(&self, future: impl Future<Output = T>) -> Result<T, Stopped> {
        Handle::current().block_on(async {
            tokio::select! {
                done = future => Ok(done),
                () = self.outgoing.closed() => Err(Stopped::Disconnected),
            }
        })
    }

    /// Reads between 1 and `len_max` bytes.
    pub(super) fn read_some(&mut self, len_max: usize) -> Result<Bytes, Stopped> {
        self.flush()?;
        while self.received.is_empty() {
            self.received = self.incoming.blocking_recv().ok_or(Stopped::Disconnected)?;
        }
        Ok(self.received.split_to(len_max.min(self.received.len())))
    }

    pub(super) fn read_exact(&mut self, mut buffer: &mut [u8]) -> Result<(), Stopped> {
        while !buffer.is_empty() {
            let mut bytes = self.read_some(buffer.len())?;
            let (filled, rest) = buffer.split_at_mut(bytes.len());
            bytes.copy_to_slice(filled);
            buffer = rest;
        }
        Ok(())
    }

    pub(super) fn read<const LEN: usize>(&mut self) -> Result<[u8; LEN], Stopped> {
        let mut bytes = [0; LEN];
        self.read_exact(&mut bytes).map(|()| bytes)
    }
}
