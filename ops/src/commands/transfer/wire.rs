//! A connection as a blocking byte stream, for the thread that reads or writes the files.

use bytes::{Buf, Bytes};
use tokio::sync::mpsc;

use crate::failure::Failure;

/// Queued chunks in each direction.
const OUTGOING_MAX: usize = 8;
const INCOMING_MAX: usize = 64;

/// Small messages are collected up to this size.
const PENDING_MAX: usize = 64 << 10;

/// Why the protocol has stopped.
#[derive(Debug)]
pub(super) enum Stopped {
    /// The connection has ended; its link knows why.
    Disconnected,
    /// A failure at this end, which the peer is informed of.
    Failed(Failure),
}

impl From<Failure> for Stopped {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

/// The link's ends of the queues.
pub(super) struct Queues {
    pub(super) incoming: mpsc::Sender<Bytes>,
    pub(super) outgoing: mpsc::Receiver<Vec<u8>>,
}

/// The protocol's ends of the queues.
pub(super) struct Wire {
    incoming: mpsc::Receiver<Bytes>,
    outgoing: mpsc::Sender<Vec<u8>>,
    received: Bytes,
    pending: Vec<u8>,
    /// The peer speaks version 1, that of release 0.1.0.
    pub(super) is_version_1: bool,
}

impl Wire {
    pub(super) fn new(is_version_1: bool) -> (Self, Queues) {
        let ((to_wire, incoming), (outgoing, from_wire)) = (mpsc::channel(INCOMING_MAX), mpsc::channel(OUTGOING_MAX));
        let wire = Self { incoming, outgoing, received: Bytes::new(), pending: Vec::new(), is_version_1 };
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
