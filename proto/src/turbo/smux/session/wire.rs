//! The session's input and output: handles the peer's frames, and generates the frames to send.

use std::collections::VecDeque;
use std::mem;
use std::time::Instant;

use bytes::BytesMut;

use super::{ANSWER_TIMEOUT, Event, FirstFrame, Session, SessionError, schedule};
use crate::turbo::smux::frame::{CONTROL_LEN_MAX, Frame, HEADER_LEN};
use crate::turbo::smux::stream::{End, Stream};
use crate::turbo::smux::{StreamId, Version};

/// Maximum data in one frame, so that streams take turns. The original Go smux uses the same value.
const DATA_LEN_MAX: usize = 32_768;

/// The smallest window advertised for a stream, unless the configured one is smaller.
const WINDOW_MIN: u32 = 16_384;

impl Session {
    /// Consumes the peer's bytes, in chunks of any size, and returns the number consumed. If the buffer is full, pass the rest
    /// again after reading from a stream.
    ///
    /// # Errors
    /// [`SessionError`], after which the session accepts no more input.
    pub fn input(&mut self, bytes: &[u8]) -> Result<usize, SessionError> {
        let mut rest = bytes;
        while !rest.is_empty() {
            if self.data.1 > 0 {
                let taken = self.take_data(rest);
                if taken == 0 {
                    break;
                }
                rest = &rest[taken..];
            } else if let Some(frame) = self.decoder.decode(&mut rest)? {
                self.first_frame = FirstFrame::Seen;
                self.take_frame(frame)?;
            }
        }
        self.is_full = !rest.is_empty();
        self.is_heard |= rest.len() < bytes.len();
        Ok(bytes.len() - rest.len())
    }

    /// Consumes the payload of the current data frame.
    fn take_data(&mut self, bytes: &[u8]) -> usize {
        let (id, left) = self.data;
        let mut len = bytes.len().min(left);
        // Data that nobody will read is dropped.
        if let Some(stream) = self.streams.get_mut(&id).filter(|stream| stream.is_held && !stream.peer_is_done) {
            let room = self.config.session_buffer.saturating_sub(self.received_len);
            len = len.min(room).min(stream.room(self.config.stream_buffer));
            stream.received.extend(&bytes[..len]);
            self.received_len += len;
            if len > 0 {
                wake_reader(&mut self.events, stream);
            }
        }
        self.data.1 -= len;
        len
    }

    fn take_frame(&mut self, frame: Frame) -> Result<(), SessionError> {
        match frame {
            Frame::Syn(id) => self.take_syn(id)?,
            Frame::Psh(id, len) => self.data = (id, usize::from(len)),
            Frame::Fin(id) => {
                if let Some(stream) = self.streams.get_mut(&id) {
                    stream.take_fin();
                    schedule(&mut self.turns, stream);
                    wake_reader(&mut self.events, stream);
                }
            }
            Frame::Upd { stream, consumed, window } => {
                if let Some(stream) = self.streams.get_mut(&stream) {
                    stream.update(consumed, window);
                    schedule(&mut self.turns, stream);
                    if stream.end != End::Open {
                        wake_writer(&mut self.events, stream);
                    }
                }
            }
            Frame::Nop => {}
        }
        Ok(())
    }

    fn take_syn(&mut self, id: StreamId) -> Result<(), SessionError> {
        if (id.0 % 2 == 1) == self.is_client {
            return Err(SessionError::Stream(id.0));
        }
        let Some(version) = self.version() else { return Ok(()) };
        if self.streams.contains_key(&id) {
            return Ok(());
        }
        if self.streams.len() < self.config.streams_max {
            self.streams.insert(id, Stream { is_new: true, ..Stream::new(id, version) });
            self.events.push_back(Event::Opened(id));
        } else if self.refused.len() < self.config.streams_max {
            self.refused.push_back(id);
        } else {
            return Err(SessionError::TooManyStreams);
        }
        Ok(())
    }

    /// Appends frames to `out`, at most `room` bytes: first those that carry no data, then data of one stream after the other.
    pub fn poll_output(&mut self, now: Instant, room: usize, out: &mut BytesMut) {
        let Some(version) = self.version() else { return };
        let start = out.len();
        loop {
            let room = room - (out.len() - start);
            if room < CONTROL_LEN_MAX {
                break;
            }
            if let Some(frame) = self.next_control() {
                frame.encode(version, out);
            } else if !self.put_turn(version, room, out) {
                break;
            }
        }
        if out.len() > start {
            self.nop_at = now + self.config.keepalive_interval;
            if self.first_frame == FirstFrame::NotAsked {
                self.first_frame = FirstFrame::Due(now + ANSWER_TIMEOUT);
            }
        }
    }

    fn next_control(&mut self) -> Option<Frame> {
        if mem::take(&mut self.is_nop_due) {
            return Some(Frame::Nop);
        }
        if let Some(id) = self.refused.pop_front() {
            return Some(Frame::Fin(id));
        }
        while let Some(id) = self.control.pop_front() {
            let Some(stream) = self.streams.get_mut(&id) else { continue };
            if mem::take(&mut stream.is_syn_due) {
                return Some(Frame::Syn(id));
            }
            if mem::take(&mut stream.is_upd_due) {
                // Offer half of the space that the other streams' windows leave.
                self.promised -= stream.window as usize;
                let free = (self.config.session_buffer / 2).saturating_sub(self.promised);
                let window = u32::try_from(free / 2).unwrap_or(u32::MAX).max(WINDOW_MIN).min(self.config.stream_buffer);
                self.promised += window as usize;
                (stream.read_since_update, stream.window) = (0, window);
                return Some(Frame::Upd { stream: id, consumed: stream.read, window });
            }
        }
        None
    }

    /// Appends one frame of the stream whose turn it is; `false` if none has anything to send.
    fn put_turn(&mut self, version: Version, room: usize, out: &mut BytesMut) -> bool {
        while let Some(id) = self.turns.pop_front() {
            let Some(stream) = self.streams.get_mut(&id) else { continue };
            stream.is_scheduled = false;
            let len = stream.sendable().min(DATA_LEN_MAX).min(room - HEADER_LEN);
            if len > 0 {
                Frame::Psh(id, len as u16).encode(version, out);
                stream.send(len, out);
                wake_writer(&mut self.events, stream);
                schedule(&mut self.turns, stream);
                return true;
            }
            if stream.has_turn() {
                Frame::Fin(id).encode(version, out);
                stream.end = End::Sent;
                if !stream.is_held {
                    self.streams.remove(&id);
                }
                return true;
            }
        }
        false
    }
}

fn wake_reader(events: &mut VecDeque<Event>, stream: &mut Stream) {
    if !mem::replace(&mut stream.is_readable, true) {
        events.push_back(Event::Readable(stream.id));
    }
}

fn wake_writer(events: &mut VecDeque<Event>, stream: &mut Stream) {
    if mem::take(&mut stream.is_writer_waiting) && !mem::replace(&mut stream.is_writable, true) {
        events.push_back(Event::Writable(stream.id));
    }
}
