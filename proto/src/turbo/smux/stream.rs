//! One stream: what waits for its reader, what waits to be sent, and how much of that its peer takes.

use std::collections::VecDeque;

use bytes::{Buf, BufMut, BytesMut};

use super::{StreamId, Version};

/// What a peer may send before it has heard of a window, whatever ours is.
pub(super) const FIRST_WINDOW: u32 = 262_144;

/// Most bytes that one stream keeps to be sent.
pub(super) const UNSENT_LEN_MAX: usize = 65_536;

/// Capacity that an empty buffer may keep.
const KEPT_CAPACITY: usize = 4096;

/// The stream accepts no more data: it was finished or closed locally, or the peer sent an invalid window update.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the stream is closed for writing")]
pub struct Finished;

/// Our end of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// Takes data.
    Open,
    /// Takes none; FIN must wait until the peer has sent its own.
    Held,
    /// Takes none; FIN follows the data.
    Due,
    /// FIN is on its way.
    Sent,
}

#[derive(Clone, Debug)]
pub(super) struct Stream {
    pub(super) id: StreamId,
    pub(super) version: Version,
    /// The caller has not closed it.
    pub(super) is_held: bool,

    /// Waits for its reader.
    pub(super) received: VecDeque<u8>,
    /// The peer has sent FIN.
    pub(super) peer_is_done: bool,
    /// How much was read in all, and since the peer was told last; mod 2^32 as all counters.
    pub(super) read: u32,
    pub(super) read_untold: u32,
    /// Our window, as the peer was told last; 0 before it was.
    pub(super) window: u32,

    /// Waits for the peer's window, and for room below.
    pub(super) unsent: VecDeque<u8>,
    pub(super) end: End,
    /// How much was sent in all; how much of it the peer has read, and its window, as it said last.
    pub(super) sent: u32,
    pub(super) peer_read: u32,
    pub(super) peer_window: u32,

    /// SYN and UPD wait to be sent.
    pub(super) is_syn_due: bool,
    pub(super) is_upd_due: bool,
    /// It waits for its turn to send.
    pub(super) is_scheduled: bool,
    /// Something was sent since somebody looked for streams that stand still.
    pub(super) has_moved: bool,

    /// The caller has not been told yet that the peer opened it, or that it can be read or written.
    pub(super) is_new: bool,
    pub(super) is_readable: bool,
    pub(super) is_writable: bool,
    /// The last write was not taken whole.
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
            read_untold: 0,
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

    /// How much more of the peer's data it takes.
    pub(super) fn room(&self, stream_buffer: u32) -> usize {
        match self.version {
            Version::V1 => usize::MAX,
            Version::V2 => (stream_buffer.max(FIRST_WINDOW) as usize).saturating_sub(self.received.len()),
        }
    }

    /// Gives the reader what is there; `None` if it must wait, 0 at the end.
    pub(super) fn read(&mut self, into: &mut [u8]) -> Option<usize> {
        let len = into.len().min(self.received.len());
        if len == 0 {
            return (self.peer_is_done || into.is_empty()).then_some(0);
        }
        self.received.copy_to_slice(&mut into[..len]);
        shrink(&mut self.received);
        self.read = self.read.wrapping_add(len as u32);
        self.read_untold = self.read_untold.wrapping_add(len as u32);
        // So the first read is worth telling, and each half of a window.
        self.is_upd_due |= self.version == Version::V2 && !self.peer_is_done && self.read_untold >= self.window / 2;
        Some(len)
    }

    /// Takes as much as it keeps.
    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<usize, Finished> {
        if self.end != End::Open {
            return Err(Finished);
        }
        let len = bytes.len().min(UNSENT_LEN_MAX - self.unsent.len());
        self.unsent.extend(&bytes[..len]);
        self.is_writer_waiting |= len < bytes.len();
        Ok(len)
    }

    /// Ends our direction; with `at_once` even if the peer has not ended its own.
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

    /// The peer says how much it has read, and how much it takes. If it claims to have read what was never sent, nothing that makes sense can
    /// be sent to it.
    pub(super) fn update(&mut self, peer_read: u32, peer_window: u32) {
        if self.sent.wrapping_sub(peer_read) > i32::MAX as u32 {
            self.give_up();
        } else {
            // A window of 2^31 or more would make the counters ambiguous.
            (self.peer_read, self.peer_window) = (peer_read, peer_window.min(i32::MAX as u32));
        }
    }

    /// Drops what was not sent.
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

    /// Whether its turn would bring anything: data, or FIN behind all data.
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

/// Gives memory back, so that what is held stays in proportion to what waits. A buffer that was cut has to halve again before it is cut
/// once more, so this costs little per byte.
fn shrink(buffer: &mut VecDeque<u8>) {
    if buffer.capacity() > KEPT_CAPACITY && buffer.len() < buffer.capacity() / 4 {
        buffer.shrink_to(KEPT_CAPACITY.max(2 * buffer.len()));
    }
}
