//! One end of an smux session, which multiplexes byte streams over one connection: stream operations and timers.

mod saved;
mod wire;

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::time::{Duration, Instant};

pub use self::saved::SavedError;
use super::frame::Decoder;
use super::stream::{End, Finished, Stream};
use super::{Config, FrameError, StreamId, Version};

/// How long a client waits for the server's first frame after sending its own. A server that speaks the other smux version never
/// answers, but keeps the underlying connection open.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a server waits for its client's first frame.
pub(super) const FIRST_FRAME_TIMEOUT: Duration = Duration::from_secs(10);

/// An event for the caller to handle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The peer opened a stream.
    Opened(StreamId),
    /// Data or the end of the stream has arrived.
    Readable(StreamId),
    /// The stream can accept data again after a partial write.
    Writable(StreamId),
}

/// The session is over. What has arrived can still be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SessionError {
    /// The peer broke the protocol.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The peer opened a stream with an ID reserved for this side.
    #[error("the peer opened stream {0}, which only this side may open")]
    Stream(u32),
    /// The peer keeps opening streams above the limit, faster than it reads the refusals.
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
    /// Returns a fixed metric label.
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
    /// The stream limit is reached.
    #[error("the session has reached its stream limit")]
    TooManyStreams,
    /// The stream IDs are exhausted. Start a new session.
    #[error("the session has run out of stream ids")]
    NoNames,
    /// A server does not know yet which version its client speaks.
    #[error("nothing has been received from the client yet")]
    NoVersion,
}

/// Whether the peer has ever sent a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FirstFrame {
    /// A client that has sent nothing does not expect a frame yet.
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
    /// The ID of the last stream opened here. Each new ID is 2 higher.
    last_id: u32,

    decoder: Decoder,
    /// The stream of the data frame being received, and its remaining length.
    data: (StreamId, usize),
    /// Unread bytes in all streams.
    received_len: usize,
    /// The sum of the receive windows advertised to the peer, in bytes.
    ///
    /// Windows are sized to use half of the session's buffer, which leaves the other half for streams that have not advertised
    /// one yet. The buffer must not fill up: a full session reads no input, including the window updates that its own writers
    /// need, and could deadlock.
    promised: usize,
    /// Whether the last input was only partly consumed.
    is_full: bool,
    events: VecDeque<Event>,

    /// Streams with SYN or UPD to send: one entry for each.
    control: VecDeque<StreamId>,
    /// Streams that the peer opened above the limit, which are closed at once.
    refused: VecDeque<StreamId>,
    is_nop_due: bool,
    /// The round-robin queue of streams that may send data or FIN.
    turns: VecDeque<StreamId>,

    first_frame: FirstFrame,
    /// Whether a frame has arrived since the last keepalive check.
    is_heard: bool,
    silence_at: Instant,
    nop_at: Instant,
}

impl Session {
    /// Creates the client side, which sends first. Poll it for output only once the transport is connected.
    #[must_use]
    pub fn client(config: Config, now: Instant) -> Self {
        let version = Some(config.version);
        Self::new(config, true, Decoder::new(version), now)
    }

    /// Creates the server side, which adopts the version of the first frame it receives and sends nothing until then.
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

    /// Returns the protocol version. A server learns it from the first frame.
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

    /// The streams that the caller has opened or been notified of, and has not closed.
    pub fn streams(&self) -> impl Iterator<Item = StreamId> {
        self.streams.values().filter(|stream| stream.is_held && !stream.is_new).map(|stream| stream.id)
    }

    /// Whether there is no stream, not even one that was closed here and still has something to send.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.streams.is_empty()
    }

    /// Buffered bytes in all streams, both unread and unsent.
    #[must_use]
    pub fn buffered(&self) -> usize {
        self.received_len + self.streams.values().map(|stream| stream.unsent.len()).sum::<usize>()
    }

    /// Signals a new transport connection. A client that has had no response yet restarts its timeout.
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

    /// Reads received data into `into` and returns its length, or 0 at the end of the stream. Returns `None` if no data is
    /// available yet; wait for [`Event::Readable`].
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

    /// Queues data and returns the number of bytes accepted, which is less than all if the peer is not keeping up.
    /// [`Event::Writable`] signals that there is room again.
    ///
    /// After the original Go smux has closed a stream, it stops accepting data on it without any notice. A caller that has read a
    /// stream to its end should therefore not wait for room indefinitely.
    ///
    /// # Errors
    /// [`Finished`].
    pub fn write(&mut self, id: StreamId, bytes: &[u8]) -> Result<usize, Finished> {
        let stream = self.streams.get_mut(&id).filter(|stream| stream.is_held).ok_or(Finished)?;
        let len = stream.write(bytes)?;
        schedule(&mut self.turns, stream);
        Ok(len)
    }

    /// Closes the write side. FIN is sent after all queued data. If the peer would treat it as closing both directions
    /// ([`Config::half_close`]), it is delayed until the peer's FIN arrives.
    pub fn finish(&mut self, id: StreamId) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.finish(self.config.half_close);
            schedule(&mut self.turns, stream);
        }
    }

    /// Releases a stream; call it once for each. Queued data is still delivered, and incoming data is discarded.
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

    /// Returns the next event. A new owner of a stream should try reading and writing before it waits for events.
    pub fn poll_event(&mut self) -> Option<Event> {
        while let Some(event) = self.events.pop_front() {
            let (Event::Opened(id) | Event::Readable(id) | Event::Writable(id)) = event;
            let Some(stream) = self.streams.get_mut(&id).filter(|stream| stream.is_held) else { continue };
            let is_pending = match event {
                Event::Opened(_) => &mut stream.is_new,
                Event::Readable(_) => &mut stream.is_readable,
                Event::Writable(_) => &mut stream.is_writable,
            };
            if mem::take(is_pending) {
                return Some(event);
            }
        }
        None
    }

    /// Returns when to call [`Self::handle_timeout`], and the name of the timer that expires then.
    #[must_use]
    pub fn poll_timeout(&self) -> (Instant, &'static str) {
        let next = if self.nop_at < self.silence_at { (self.nop_at, "sign of life") } else { (self.silence_at, "silence") };
        match self.first_frame {
            FirstFrame::Due(at) if at < next.0 => (at, "first frame"),
            FirstFrame::Due(_) | FirstFrame::NotAsked | FirstFrame::Seen => next,
        }
    }

    /// Handles expired timers.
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
            // A full session reads no input, so it cannot tell whether the peer is silent.
            if !mem::take(&mut self.is_heard) && !self.is_full {
                return Err(SessionError::Silent);
            }
            self.silence_at = now + self.config.keepalive_timeout;
            self.give_up_stalled();
        }
        Ok(())
    }

    /// Discards the unsent data of locally closed streams that made no progress since the last check.
    ///
    /// If the peer is the original Go smux and has also closed the stream, it stops reading without any notice, so the data would
    /// stay queued forever.
    fn give_up_stalled(&mut self) {
        for stream in self.streams.values_mut().filter(|stream| !stream.is_held) {
            if !mem::take(&mut stream.has_moved) {
                stream.give_up();
                schedule(&mut self.turns, stream);
            }
        }
    }
}

/// Queues a stream for sending if it has data or FIN to send.
fn schedule(turns: &mut VecDeque<StreamId>, stream: &mut Stream) {
    if stream.has_turn() && !mem::replace(&mut stream.is_scheduled, true) {
        turns.push_back(stream.id);
    }
}
