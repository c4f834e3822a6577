//! The receiving half of KCP: the in-order stream, the segments after a gap, and the pending acknowledgements.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use super::segment::{PAYLOAD_LEN_MAX, is_before};
use super::{Counters, StateError};
use crate::codec::Reader;

/// The length that marks a missing segment in a saved state.
const MISSING: u16 = u16::MAX;

/// The sequence number and the timestamp of a Push, which its acknowledgement echoes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ack {
    pub(super) number: u32,
    pub(super) timestamp: u32,
}

/// The receiving half. Holds at most `window` times [`PAYLOAD_LEN_MAX`] bytes.
pub(super) struct Receiver {
    window: u16,
    /// The lowest sequence number that has not arrived.
    next: u32,
    /// In-order bytes for the application.
    ready: BytesMut,
    /// Segments after the gap. Index 0 is for the number `next + 1`.
    early: VecDeque<Option<Bytes>>,
    /// Pending acknowledgements of segments after a gap, at most `window`.
    acks: VecDeque<Ack>,
    /// The pending acknowledgement of the last Push. Earlier ones are covered by `next`, unless they are in `acks`.
    last: Option<Ack>,
    /// The window that was last advertised.
    advertised: u16,
    is_asked: bool,
}

impl Receiver {
    pub(super) fn new(window: u16, next: u32) -> Self {
        Self {
            window,
            next,
            ready: BytesMut::new(),
            early: VecDeque::new(),
            acks: VecDeque::new(),
            last: None,
            advertised: window,
            is_asked: false,
        }
    }

    pub(super) const fn next(&self) -> u32 {
        self.next
    }

    /// The free receive window in segments. Unread bytes count as if they had arrived in full-size segments, so that an
    /// advertised window is never retracted.
    pub(super) fn free(&self) -> u16 {
        let taken = self.ready.len().div_ceil(PAYLOAD_LEN_MAX);
        self.window.saturating_sub(u16::try_from(taken).unwrap_or(u16::MAX))
    }

    /// Accepts a data segment and queues its acknowledgement, unless it is beyond the window.
    pub(super) fn push(&mut self, number: u32, timestamp: u32, payload: &[u8], counters: &mut Counters) {
        if is_before(number, self.next) {
            counters.duplicates += 1;
            return self.queue_ack(Ack { number, timestamp });
        }
        let ahead = number.wrapping_sub(self.next) as usize;
        if ahead >= usize::from(self.free()) {
            counters.beyond_window += 1;
            return;
        }
        self.queue_ack(Ack { number, timestamp });
        let Some(index) = ahead.checked_sub(1) else {
            return self.deliver(payload);
        };
        if index >= self.early.len() {
            self.early.resize(index + 1, None);
        }
        // Copy the payload, since it may be kept for long and must not pin the read buffer.
        match &mut self.early[index] {
            Some(_) => counters.duplicates += 1,
            missing => *missing = Some(Bytes::copy_from_slice(payload)),
        }
    }

    /// Appends the missing segment, and those after it up to the next gap.
    fn deliver(&mut self, payload: &[u8]) {
        self.ready.extend_from_slice(payload);
        self.next = self.next.wrapping_add(1);
        while let Some(Some(payload)) = self.early.pop_front() {
            self.ready.extend_from_slice(&payload);
            self.next = self.next.wrapping_add(1);
        }
    }

    fn queue_ack(&mut self, ack: Ack) {
        if let Some(before) = self.last.replace(ack)
            && !is_before(before.number, self.next)
            && self.acks.len() < usize::from(self.window)
        {
            self.acks.push_back(before);
        }
    }

    /// The next acknowledgement to send.
    pub(super) fn next_ack(&mut self) -> Option<Ack> {
        while let Some(ack) = self.acks.pop_front() {
            if !is_before(ack.number, self.next) {
                return Some(ack);
            }
        }
        self.last.take()
    }

    /// Forces a packet to be sent, even if there is nothing to acknowledge.
    pub(super) const fn request_window_update(&mut self) {
        self.is_asked = true;
    }

    /// Whether a window update is due: it was requested, or so much of the window has reopened that the peer may be
    /// blocked.
    pub(super) fn is_window_update_due(&self) -> bool {
        self.is_asked || self.free().saturating_sub(self.advertised) >= (self.window / 2).max(1)
    }

    /// Records that this window was advertised.
    pub(super) const fn set_advertised(&mut self, window: u16) {
        self.advertised = window;
        self.is_asked = false;
    }

    /// Whether an acknowledgement or a window update is pending.
    pub(super) fn has_answer(&self) -> bool {
        self.last.is_some() || !self.acks.is_empty() || self.is_window_update_due()
    }

    pub(super) fn take_ready(&mut self) -> BytesMut {
        std::mem::take(&mut self.ready)
    }

    pub(super) fn buffered(&self) -> usize {
        self.ready.len() + self.early.iter().flatten().map(Bytes::len).sum::<usize>()
    }

    /// Pending acknowledgements are not saved. The peer retransmits the segments that lack one.
    pub(super) fn save(&self, out: &mut Vec<u8>) {
        out.extend(self.next.to_be_bytes());
        out.extend((self.ready.len() as u32).to_be_bytes());
        out.extend_from_slice(&self.ready);
        out.extend((self.early.len() as u16).to_be_bytes());
        for piece in &self.early {
            out.extend(piece.as_ref().map_or(MISSING, |piece| piece.len() as u16).to_be_bytes());
            out.extend_from_slice(piece.as_deref().unwrap_or_default());
        }
    }

    pub(super) fn restore(reader: &mut Reader<'_>, window: u16) -> Result<Self, StateError> {
        let mut receiver = Self::new(window, reader.u32()?);
        let ready = reader.u32()? as usize;
        receiver.ready = BytesMut::from(reader.bytes(ready)?);
        let places = reader.u16()?;
        for _ in 0..places {
            let len = reader.u16()?;
            receiver.early.push_back(match len {
                MISSING => None,
                _ if usize::from(len) > PAYLOAD_LEN_MAX => return Err(StateError::Malformed),
                _ => Some(Bytes::copy_from_slice(reader.bytes(len.into())?)),
            });
        }
        let fits = ready <= usize::from(window) * PAYLOAD_LEN_MAX && (places == 0 || places < receiver.free());
        if fits { Ok(receiver) } else { Err(StateError::Malformed) }
    }
}
