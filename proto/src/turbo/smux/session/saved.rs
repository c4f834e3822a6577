//! Serialises a session so that another process can resume it. That process restarts the timers and applies its own
//! configuration.

use std::collections::VecDeque;
use std::time::Instant;

use bytes::BufMut;

use super::{Event, FirstFrame, Session, schedule};
use crate::codec::{Reader, UnexpectedEnd};
use crate::turbo::smux::frame::Decoder;
use crate::turbo::smux::stream::{End, Stream, UNSENT_LEN_MAX};
use crate::turbo::smux::{Config, StreamId, Version};

/// The format version in the first byte. It must change whenever the layout does.
const FORMAT: u8 = 1;

const CLIENT: u8 = 0x01;
const HEARD: u8 = 0x02;

const HELD: u8 = 0x01;
const PEER_DONE: u8 = 0x02;
const SYN_DUE: u8 = 0x04;
const UPD_DUE: u8 = 0x08;
const NEW: u8 = 0x10;

/// The bytes are not a valid saved session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SavedError {
    /// Another release wrote them.
    #[error("unsupported saved smux session format {0}: expected {FORMAT}")]
    Format(u8),
    /// The state is inconsistent or truncated.
    #[error("corrupt saved smux session")]
    Damaged,
}

impl From<UnexpectedEnd> for SavedError {
    fn from(_: UnexpectedEnd) -> Self {
        Self::Damaged
    }
}

impl Session {
    /// Serialises the session so that another process can resume it. This session must not be used afterwards.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        out.put_u8(bit(CLIENT, self.is_client) | bit(HEARD, self.first_frame == FirstFrame::Seen));
        out.put_u8(self.version().map_or(0, |version| version as u8));
        out.put_u32(self.last_id);
        put_bytes(&mut out, [self.decoder.begun(), &[]]);
        out.put_u32(self.data.0.0);
        out.put_u16(self.data.1 as u16);
        out.put_u32(self.refused.len() as u32);
        self.refused.iter().for_each(|id| out.put_u32(id.0));
        out.put_u32(self.streams.len() as u32);
        self.streams.values().for_each(|stream| put_stream(&mut out, stream));
        out
    }

    /// Resumes a session from the output of [`Self::to_bytes`]. [`Self::streams`] returns the streams that the caller held; the
    /// others are reported as newly opened.
    ///
    /// # Errors
    /// [`SavedError`].
    pub fn from_bytes(saved: &[u8], config: Config, now: Instant) -> Result<Self, SavedError> {
        let mut reader = Reader::new(saved);
        let format = reader.u8()?;
        if format != FORMAT {
            return Err(SavedError::Format(format));
        }
        let (flags, version) = (reader.u8()?, reader.u8()?);
        let version = if version == 0 { None } else { Some(Version::from_byte(version).ok_or(SavedError::Damaged)?) };
        let is_client = flags & CLIENT != 0;
        let mut session = Self::new(config, is_client, Decoder::new(version), now);
        if flags & HEARD != 0 {
            session.first_frame = FirstFrame::Seen;
        }
        session.last_id = reader.u32()?;
        let mut begun = take_bytes(&mut reader)?;
        let is_begun = session.decoder.decode(&mut begun) == Ok(None);
        session.data = (StreamId(reader.u32()?), usize::from(reader.u16()?));
        for _ in 0..reader.u32()? {
            session.refused.push_back(StreamId(reader.u32()?));
        }
        for _ in 0..reader.u32()? {
            session.take_over(read_stream(&mut reader, version.ok_or(SavedError::Damaged)?)?)?;
        }
        let is_whole = is_begun && reader.is_empty() && (session.last_id % 2 == 1) == is_client;
        if is_whole { Ok(session) } else { Err(SavedError::Damaged) }
    }

    fn take_over(&mut self, mut stream: Stream) -> Result<(), SavedError> {
        let id = stream.id;
        let is_ours = (id.0 % 2 == 1) == self.is_client;
        if (is_ours && id.0 > self.last_id) || self.streams.contains_key(&id) {
            return Err(SavedError::Damaged);
        }
        self.received_len += stream.received.len();
        self.promised += stream.window as usize;
        if stream.is_new {
            self.events.push_back(Event::Opened(id));
        }
        let due = usize::from(stream.is_syn_due) + usize::from(stream.is_upd_due);
        self.control.extend(std::iter::repeat_n(id, due));
        schedule(&mut self.turns, &mut stream);
        self.streams.insert(id, stream);
        Ok(())
    }
}

fn put_stream(out: &mut Vec<u8>, stream: &Stream) {
    out.put_u32(stream.id.0);
    out.put_u8(
        bit(HELD, stream.is_held)
            | bit(PEER_DONE, stream.peer_is_done)
            | bit(SYN_DUE, stream.is_syn_due)
            | bit(UPD_DUE, stream.is_upd_due)
            | bit(NEW, stream.is_new),
    );
    out.put_u8(stream.end as u8);
    for counter in [stream.read, stream.read_since_update, stream.window, stream.sent, stream.peer_read, stream.peer_window] {
        out.put_u32(counter);
    }
    put_bytes(out, stream.received.as_slices().into());
    put_bytes(out, stream.unsent.as_slices().into());
}

fn read_stream(reader: &mut Reader<'_>, version: Version) -> Result<Stream, SavedError> {
    let id = StreamId(reader.u32()?);
    let (flags, end) = (reader.u8()?, reader.u8()?);
    let stream = Stream {
        is_held: flags & HELD != 0,
        peer_is_done: flags & PEER_DONE != 0,
        is_syn_due: flags & SYN_DUE != 0,
        is_upd_due: flags & UPD_DUE != 0,
        is_new: flags & NEW != 0,
        end: [End::Open, End::Held, End::Due, End::Sent]
            .into_iter()
            .find(|known| *known as u8 == end)
            .ok_or(SavedError::Damaged)?,
        read: reader.u32()?,
        read_since_update: reader.u32()?,
        window: reader.u32()?,
        sent: reader.u32()?,
        peer_read: reader.u32()?,
        peer_window: reader.u32()?,
        received: VecDeque::from(take_bytes(reader)?.to_vec()),
        unsent: VecDeque::from(take_bytes(reader)?.to_vec()),
        ..Stream::new(id, version)
    };
    // A locally closed stream exists only until its data and FIN are sent.
    let is_sound = stream.is_held || (stream.end == End::Due && stream.received.is_empty() && stream.window == 0);
    if is_sound && stream.unsent.len() <= UNSENT_LEN_MAX { Ok(stream) } else { Err(SavedError::Damaged) }
}

const fn bit(bit: u8, is_set: bool) -> u8 {
    if is_set { bit } else { 0 }
}

/// Appends both halves of a ring buffer as one length-prefixed field.
fn put_bytes(out: &mut Vec<u8>, parts: [&[u8]; 2]) {
    out.put_u32((parts[0].len() + parts[1].len()) as u32);
    parts.iter().for_each(|part| out.put_slice(part));
}

fn take_bytes<'a>(reader: &mut Reader<'a>) -> Result<&'a [u8], SavedError> {
    let len = reader.u32()?;
    Ok(reader.bytes(len as usize)?)
}
