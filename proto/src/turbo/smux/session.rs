//! One end of a session: what its caller does with streams, and what time does.

mod saved;
mod wire;

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::time::{Duration, Instant};

pub use self::saved::SavedError;
use super::frame::Decoder;
use super::stream::{End, Finished, Stream};
use super::{Config, FrameError, StreamId, Version};

/// How long a client waits for the first frame after its own. A server that speaks the other version never answers, and keeps the
/// connection below open.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a server waits for its client's first frame.
pub(super) const FIRST_FRAME_TIMEOUT: Duration = Duration::from_secs(10);

/// What the caller should look at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The peer opened a stream.
    Opened(StreamId),
    /// Data or the end arrived.
    Readable(StreamId),
    /// There is room again after a write that was not taken whole.
    Writable(StreamId),
}

/// The session is over. What has arrived can still be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SessionError {
    /// The peer broke the protocol.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The peer opened a stream that would be ours to open.
    #[error("the peer opened stream {0}, which only this side may open")]
    Stream(u32),
    /// The peer goes on opening streams above the limit without hearing that they are refused.
    #[error("the peer opened too many streams")]
    TooManyStreams,
    /// No frame at all has come.
    #[error("no smux frame was received; the peer may use another smux version")]
    NoAnswer,
    /// The peer has been silent for too long.
    #[error("keepalive timed out: nothing was received from the peer")]
    Silent,
}

impl SessionError {
    /// Fixed label for counting.
    #[must_use]
    pub const fn reason(&self) -> &'static str {
        match self {
            Self::Frame(FrameError::Version(_)) => "version",
            Self::Frame(FrameError::Command(_)) => "command",
            Self::Frame(FrameError::Length { .. }) => "frame_length",
            Self::Stream(_) => "stream",
            Self::TooManyStreams => "too_many_streams",
            Self::NoAnswer => "no_answer",
            Self::Silent => "silent",
        }
    }
}

/// No stream can be opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// As many as may be are open.
    #[error("the session has reached its stream limit")]
    TooManyStreams,
    /// All names were used; a new session has new ones.
    #[error("the session has run out of stream ids")]
    NoNames,
    /// A server does not know yet which version its client speaks.
    #[error("nothing has been received from the client yet")]
    NoVersion,
}

/// Whether the peer has ever sent a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FirstFrame {
    /// A client that has sent nothing expects nothing.
    NotAsked,
    Due(Instant),
    Seen,
}

/// One end of a session.
#[derive(Debug)]
pub struct Session {
    config: Config,
    is_client: bool,
    streams: BTreeMap<StreamId, Stream>,
    /// Of the stream opened here last; the first is the next but one.
    last_id: u32,

    decoder: Decoder,
    /// Of the frame under way: whose data it is, and how much is still to come.
    data: (StreamId, usize),
    /// Sum of what waits for the readers of all streams.
    received_len: usize,
    /// Sum of the windows that the peer was told. They fill half of the session's buffer, the other half is for streams that have no window
    /// yet: once the session takes no input, it does not hear either what would set its own writers free, and may stand still for good.
    promised: usize,
    /// The last input was not taken whole.
    is_full: bool,
    events: VecDeque<Event>,

    /// Streams with SYN or UPD to send: one entry for each.
    control: VecDeque<StreamId>,
    /// Streams that the peer opened above the limit, to be ended at once.
    refused: VecDeque<StreamId>,
    is_nop_due: bool,
    /// Streams that may send data or FIN, in turn.
    turns: VecDeque<StreamId>,

    first_frame: FirstFrame,
    /// Something has come since silence was looked for.
    is_heard: bool,
    silence_at: Instant,
    nop_at: Instant,
}

impl Session {
    /// The side that speaks first. It should be asked for output only once there is a connection below.
    #[must_use]
    pub fn client(config: Config, now: Instant) -> Self {
        let version = Some(config.version);
        Self::new(config, true, Decoder::new(version), now)
    }

    /// The side that adopts the version of the first frame it gets. Until then it says nothing.
    #[must_use]
    pub fn server(config: Config, now: Instant) -> Self {
        Self::new(config, false, Decoder::new(None), now)
    }

    fn new(config: Config, is_client: bool, decoder: Decoder, now: Instant) -> Self {
        Self {
            is_client,
            streams: BTreeMap::new(),
            last_id: u32::from(is_client),
            decoder,
            data: (StreamId(0), 0),
            received_len: 0,
            promised: 0,
            is_full: false,
            events: VecDeque::new(),
            control: VecDeque::new(),
            refused: VecDeque::new(),
            is_nop_due: false,
            turns: VecDeque::new(),
            first_frame: if is_client { FirstFrame::NotAsked } else { FirstFrame::Due(now + FIRST_FRAME_TIMEOUT) },
            is_heard: true,
            silence_at: now + config.keepalive_timeout,
            nop_at: now + config.keepalive_interval,
            config,
        }
    }

    /// What is spoken; a server knows it from the first frame on.
    #[must_use]
    pub const fn version(&self) -> Option<Version> {
        self.decoder.version()
    }

    /// Whether the peer keeps reading a stream after it has finished its own direction ([`Config::half_close`]).
    #[doc(hidden)]
    #[must_use]
    pub const fn has_half_close(&self) -> bool {
        self.config.half_close
    }

    /// The streams that the caller knows and has not closed.
    pub fn streams(&self) -> impl Iterator<Item = StreamId> {
        self.streams.values().filter(|stream| stream.is_held && !stream.is_new).map(|stream| stream.id)
    }

    /// Whether there is no stream, not even one that was closed here and still has something to send.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.streams.is_empty()
    }

    /// Bytes that wait for readers here, and for the peer.
    #[must_use]
    pub fn buffered(&self) -> usize {
        self.received_len + self.streams.values().map(|stream| stream.unsent.len()).sum::<usize>()
    }

    /// The connection below is a new one: a client that has no answer yet waits for it anew.
    pub fn connection_changed(&mut self, now: Instant) {
        if self.is_client && matches!(self.first_frame, FirstFrame::Due(_)) {
            self.first_frame = FirstFrame::Due(now + ANSWER_TIMEOUT);
        }
    }

    /// Opens a stream. It can be written at once.
    ///
    /// # Errors
    /// [`OpenError`].
    pub fn open(&mut self) -> Result<StreamId, OpenError> {
        let version = self.version().ok_or(OpenError::NoVersion)?;
        if self.streams.len() >= self.config.streams_max {
            return Err(OpenError::TooManyStreams);
        }
        self.last_id = self.last_id.checked_add(2).ok_or(OpenError::NoNames)?;
        let id = StreamId(self.last_id);
        self.streams.insert(id, Stream { is_syn_due: true, ..Stream::new(id, version) });
        self.control.push_back(id);
        Ok(id)
    }

    /// Moves what has arrived into `into` and returns its length: 0 at the end of the stream, `None` if more is to come.
    /// [`Event::Readable`] says when.
    pub fn read(&mut self, id: StreamId, into: &mut [u8]) -> Option<usize> {
        let Some(stream) = self.streams.get_mut(&id).filter(|stream| stream.is_held) else { return Some(0) };
        let was_upd_due = stream.is_upd_due;
        let len = stream.read(into)?;
        self.received_len -= len;
        if stream.is_upd_due && !was_upd_due {
            self.control.push_back(id);
        }
        Some(len)
    }

    /// Takes data to be sent, and returns how much: less than all if the peer does not keep up. [`Event::Writable`] says when there is
    /// room again.
    ///
    /// A stock peer that has closed a stream takes no more data without a word about it. So who has read a stream to its end should not
    /// wait for room forever.
    ///
    /// # Errors
    /// [`Finished`].
    pub fn write(&mut self, id: StreamId, bytes: &[u8]) -> Result<usize, Finished> {
        let stream = self.streams.get_mut(&id).filter(|stream| stream.is_held).ok_or(Finished)?;
        let len = stream.write(bytes)?;
        schedule(&mut self.turns, stream);
        Ok(len)
    }

    /// Says that no more will be written. The peer hears of it behind all data, and, if it would take that for the end of both directions
    /// ([`Config::half_close`]), not before it has ended its own.
    pub fn finish(&mut self, id: StreamId) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.finish(self.config.half_close);
            schedule(&mut self.turns, stream);
        }
    }

    /// Lets a stream go, to be called once for each. What was written still reaches the peer, what it sends is dropped.
    pub fn close(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        (stream.is_held, stream.is_upd_due) = (false, false);
        self.promised -= mem::take(&mut stream.window) as usize;
        self.received_len -= mem::take(&mut stream.received).len();
        stream.finish(true);
        schedule(&mut self.turns, stream);
        if stream.end == End::Sent {
            self.streams.remove(&id);
        }
    }

    /// What has happened since. Whoever takes over a stream tries first, and waits for events then.
    pub fn poll_event(&mut self) -> Option<Event> {
        while let Some(event) = self.events.pop_front() {
            let (Event::Opened(id) | Event::Readable(id) | Event::Writable(id)) = event;
            let Some(stream) = self.streams.get_mut(&id).filter(|stream| stream.is_held) else { continue };
            let is_told = match event {
                Event::Opened(_) => &mut stream.is_new,
                Event::Readable(_) => &mut stream.is_readable,
                Event::Writable(_) => &mut stream.is_writable,
            };
            if mem::take(is_told) {
                return Some(event);
            }
        }
        None
    }

    /// When to call [`Self::handle_timeout`], and what for.
    #[must_use]
    pub fn poll_timeout(&self) -> (Instant, &'static str) {
        let next = if self.nop_at < self.silence_at { (self.nop_at, "sign of life") } else { (self.silence_at, "silence") };
        match self.first_frame {
            FirstFrame::Due(at) if at < next.0 => (at, "first frame"),
            FirstFrame::Due(_) | FirstFrame::NotAsked | FirstFrame::Seen => next,
        }
    }

    /// Does what is due.
    ///
    /// # Errors
    /// [`SessionError`]: the peer is gone.
    pub fn handle_timeout(&mut self, now: Instant) -> Result<(), SessionError> {
        if matches!(self.first_frame, FirstFrame::Due(at) if at <= now) {
            return Err(SessionError::NoAnswer);
        }
        if self.nop_at <= now {
            self.is_nop_due = true;
            self.nop_at = now + self.config.keepalive_interval;
        }
        if self.silence_at <= now {
            // Who takes no input cannot tell whether there is any.
            if !mem::take(&mut self.is_heard) && !self.is_full {
                return Err(SessionError::Silent);
            }
            self.silence_at = now + self.config.keepalive_timeout;
            self.give_up_stalled();
        }
        Ok(())
    }

    /// Streams that were closed here and have stood still since the last time will not get rid of their data: stock peers that have closed
    /// them too do not say so.
    fn give_up_stalled(&mut self) {
        for stream in self.streams.values_mut().filter(|stream| !stream.is_held) {
            if !mem::take(&mut stream.has_moved) {
                stream.give_up();
                schedule(&mut self.turns, stream);
            }
        }
    }
}

/// Gives a stream its turn, if it has use for one.
fn schedule(turns: &mut VecDeque<StreamId>, stream: &mut Stream) {
    if stream.has_turn() && !mem::replace(&mut stream.is_scheduled, true) {
        turns.push_back(stream.id);
    }
}
