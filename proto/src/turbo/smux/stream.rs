//! The state of one smux stream: its receive buffer, its send buffer and both flow control windows.

use std::collections::VecDeque;

use bytes::{Buf, BufMut, BytesMut};

use super::{StreamId, Version};

/// The window that a peer assumes until it receives an update, regardless of the configured window.
pub(super) const FIRST_WINDOW: u32 = 262_144;

/// Size limit of a stream's send buffer.
pub(super) const UNSENT_LEN_MAX: usize = 65_536;

/// Capacity that an empty buffer may keep.
const KEPT_CAPACITY: usize = 4096;

/// The stream accepts no more data: it was finished or closed locally, or the peer sent an invalid window update.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the stream is closed for writing")]
pub struct Finished;

/// The state of a stream's sending direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// Accepts writes.
    Open,
    /// Accepts no writes. FIN is delayed until the peer has sent its own.
    Held,
    /// Accepts no writes. FIN follows the queued data.
    Due,
    /// FIN has been sent.
    Sent,
}

#[derive(Clone, Debug)]
pub(super) struct Stream {
    pub(super) id: StreamId,
    pub(super) version: Version,
    /// Whether the caller has not yet closed the stream.
    pub(super) is_held: bool,

    /// Received bytes that have not been read.
    pub(super) received: VecDeque<u8>,
    /// The peer has sent FIN.
    pub(super) peer_is_done: bool,
    /// Bytes read in total, and since the last window update. Like all counters, these are mod 2^32.
    pub(super) read: u32,
    pub(super) read_since_update: u32,
    /// The last advertised window, or 0 before the first update.
    pub(super) window: u32,

    /// Bytes that wait for the peer's window, or for space in the transport.
    pub(super) unsent: VecDeque<u8>,
    pub(super) end: End,
    /// Bytes sent in total, and the peer's read count and window from its last update.
    pub(super) sent: u32,
    pub(super) peer_read: u32,
    pub(super) peer_window: u32,

    /// Whether a SYN or a window update (UPD) is waiting to be sent.
    pub(super) is_syn_due: bool,
    pub(super) is_upd_due: bool,
    /// Whether the stream is in the session's send queue.
    pub(super) is_scheduled: bool,
    /// Whether data was sent since the last check for stalled streams.
    pub(super) has_moved: bool,

    /// The pending events: opened by the peer, readable and writable.
    pub(super) is_new: bool,
    pub(super) is_readable: bool,
    pub(super) is_writable: bool,
    /// Whether the last write was only partly accepted.
    pub(super) is_writer_waiting: bool,
}

impl Stream {
    pub(super) const fn new(id: StreamId, version: Version) -> Self {
        Self {
            id,
            version,
            is_held: true,
            received: VecDeque::new(),
            peer_is_done: false,
            read: 0,
            read_since_update: 0,
            window: 0,
            unsent: VecDeque::new(),
            end: End::Open,
            sent: 0,
            peer_read: 0,
            peer_window: FIRST_WINDOW,
            is_syn_due: false,
            is_upd_due: false,
            is_scheduled: false,
            has_moved: true,
            is_new: false,
            is_readable: false,
            is_writable: false,
            is_writer_waiting: false,
        }
    }

    /// How many more bytes the stream can receive.
    pub(super) fn room(&self, stream_buffer: u32) -> usize {
        match self.version {
            Version::V1 => usize::MAX,
            Version::V2 => (stream_buffer.max(FIRST_WINDOW) as usize).saturating_sub(self.received.len()),
        }
    }

    /// Reads buffered data. Returns `None` if the reader must wait, and 0 at the end of the stream.
    pub(super) fn read(&mut self, into: &mut [u8]) -> Option<usize> {
        let len = into.len().min(self.received.len());
        if len == 0 {
            return (self.peer_is_done || into.is_empty()).then_some(0);
        }
        self.received.copy_to_slice(&mut into[..len]);
        shrink(&mut self.received);
        self.read = self.read.wrapping_add(len as u32);
        self.read_since_update = self.read_since_update.wrapping_add(len as u32);
        // A window update follows the first read, and then each half of a window.
        self.is_upd_due |= self.version == Version::V2 && !self.peer_is_done && self.read_since_update >= self.window / 2;
        Some(len)
    }

    /// Queues as many bytes as fit in the send buffer.
    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<usize, Finished> {
        if self.end != End::Open {
            return Err(Finished);
        }
        let len = bytes.len().min(UNSENT_LEN_MAX - self.unsent.len());
        self.unsent.extend(&bytes[..len]);
        self.is_writer_waiting |= len < bytes.len();
        Ok(len)
    }

    /// Closes the sending direction. With `at_once`, FIN does not wait for the peer's FIN.
    pub(super) fn finish(&mut self, at_once: bool) {
        self.end = match self.end {
            End::Open | End::Held if at_once || self.peer_is_done => End::Due,
            End::Open => End::Held,
            end @ (End::Held | End::Due | End::Sent) => end,
        };
    }

    /// The peer sent FIN.
    pub(super) fn take_fin(&mut self) {
        self.peer_is_done = true;
        if self.end == End::Held {
            self.end = End::Due;
        }
    }

    /// Applies a window update. If the peer claims to have read bytes that were never sent, sending is abandoned.
    pub(super) fn update(&mut self, peer_read: u32, peer_window: u32) {
        if self.sent.wrapping_sub(peer_read) > i32::MAX as u32 {
            self.give_up();
        } else {
            // A window of 2^31 or more would make the counters ambiguous.
            (self.peer_read, self.peer_window) = (peer_read, peer_window.min(i32::MAX as u32));
        }
    }

    /// Discards the unsent data and closes the sending direction.
    pub(super) fn give_up(&mut self) {
        self.unsent = VecDeque::new();
        self.finish(true);
    }

    /// How many bytes may be sent now.
    pub(super) fn sendable(&self) -> usize {
        let window = match self.version {
            Version::V1 => usize::MAX,
            Version::V2 => self.peer_window.saturating_sub(self.sent.wrapping_sub(self.peer_read)) as usize,
        };
        self.unsent.len().min(window)
    }

    /// Whether the stream has something to send: data, or FIN after all data.
    pub(super) fn has_turn(&self) -> bool {
        self.sendable() > 0 || (self.end == End::Due && self.unsent.is_empty())
    }

    /// Moves data to `out`, at most what is sendable.
    pub(super) fn send(&mut self, len: usize, out: &mut BytesMut) {
        out.put((&mut self.unsent).take(len));
        shrink(&mut self.unsent);
        self.sent = self.sent.wrapping_add(len as u32);
        self.has_moved = true;
    }
}

/// Shrinks a buffer in proportion to its contents. They must halve before it shrinks again, so the cost per byte is
/// small.
fn shrink(buffer: &mut VecDeque<u8>) {
    if buffer.capacity() > KEPT_CAPACITY && buffer.len() < buffer.capacity() / 4 {
        buffer.shrink_to(KEPT_CAPACITY.max(2 * buffer.len()));
    }
}
