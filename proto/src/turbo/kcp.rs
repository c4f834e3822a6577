//! KCP: a reliable byte stream over packets that may be lost, duplicated or delayed.
//!
//! A [`Kcp`] is one end of a conversation, without a socket or a clock. Its owner must:
//!
//! 1. Pass each received packet to [`Kcp::input`], and read the in-order bytes with [`Kcp::recv`].
//! 2. Pass outgoing bytes to [`Kcp::send`], which accepts as many as the window allows.
//! 3. After each of these, and at [`Kcp::poll_timeout`], call [`Kcp::poll_transmit`] until there is nothing to send or
//!    the carrier is full. Do not call it while there is no carrier.
//! 4. Call [`Kcp::carrier_changed`] when packets start to use another carrier.
//!
//! KCP has no handshake and no close. [`opens_session`] identifies the packet that may start a session, and the layer above ends
//! it.

mod receive;
mod rtt;
mod segment;
mod send;
mod state;

use std::fmt;
use std::time::{Duration, Instant};

use bytes::BytesMut;

use crate::codec::UnexpectedEnd;
use crate::limits::TURBO_PACKET_LEN_MAX;
use receive::{Ack, Receiver};
pub use segment::opens_session;
use segment::{Command, HEADER_LEN, Segment};
use send::Sender;

/// The number of segments that a peer may send before it has learned this end's window.
const RECEIVE_WINDOW_MIN: u16 = 128;
/// The smallest MTU that can be configured.
const MTU_MIN: u16 = 64;
const MTU_MAX: u16 = TURBO_PACKET_LEN_MAX as u16;

/// Version of what [`Kcp::save`] writes.
const STATE_VERSION: u8 = 1;

/// The bytes are not a state that [`Kcp::save`] wrote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StateError {
    /// The state has another release's format version.
    #[error("unsupported KCP session state version {0}: expected {STATE_VERSION}")]
    Version(u8),
    /// The state is truncated, too long, or exceeds its own limits.
    #[error("malformed KCP session state")]
    Malformed,
}

impl From<UnexpectedEnd> for StateError {
    fn from(_: UnexpectedEnd) -> Self {
        Self::Malformed
    }
}

/// Settings of one end. The two ends need not agree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// Maximum number of unacknowledged segments, and of queued unsent segments. At least 1.
    pub send_window: u16,
    /// Maximum number of received segments that are unread or out of order. At least 128.
    pub receive_window: u16,
    /// Longest packet sent; from 64 to [`TURBO_PACKET_LEN_MAX`].
    pub mtu: u16,
}

impl Default for Config {
    fn default() -> Self {
        Self { send_window: 512, receive_window: 512, mtu: 1400 }
    }
}

impl Config {
    /// Clamps each setting to its valid range.
    fn clamped(self) -> Self {
        Self {
            send_window: self.send_window.max(1),
            receive_window: self.receive_window.max(RECEIVE_WINDOW_MIN),
            mtu: self.mtu.clamp(MTU_MIN, MTU_MAX),
        }
    }
}

/// Counters for metrics. They are not saved with the session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counters {
    /// Data segments sent, including retransmissions.
    pub sent: u64,
    /// Segments retransmitted.
    pub repeated: u64,
    /// Retransmission timeouts.
    pub timeouts: u64,
    /// Segments that arrived again.
    pub duplicates: u64,
    /// Segments that arrived although there was no room for them.
    pub beyond_window: u64,
}

/// A packet, or its tail, was ignored. Segments before the invalid one were processed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PacketError {
    /// Too short for a segment.
    #[error("invalid segment length: {0} bytes")]
    Short(usize),
    /// Not one of the four commands. Packets with error correction look like this.
    #[error("unknown command {0}")]
    Command(u8),
    /// A payload that is longer than the packet, or than any that is sent.
    #[error("invalid payload length: {0} bytes")]
    Length(u32),
    /// The segment belongs to another conversation.
    #[error("the segment belongs to conversation {0}")]
    Conversation(u32),
}

impl PacketError {
    /// Returns a fixed metric label.
    #[must_use]
    pub const fn reason(&self) -> &'static str {
        match self {
            Self::Short(_) => "segment_short",
            Self::Command(_) => "segment_command",
            Self::Length(_) => "segment_length",
            Self::Conversation(_) => "conversation",
        }
    }
}

/// The millisecond clock for timestamps on the wire. It continues when a session migrates to another process.
struct Clock {
    started: Instant,
    offset_ms: u32,
}

impl Clock {
    fn ms(&self, now: Instant) -> u64 {
        u64::from(self.offset_ms) + now.saturating_duration_since(self.started).as_millis() as u64
    }

    fn instant(&self, ms: u64) -> Instant {
        self.started + Duration::from_millis(ms.saturating_sub(self.offset_ms.into()))
    }
}

/// One end of a conversation.
pub struct Kcp {
    conversation: u32,
    config: Config,
    clock: Clock,
    /// Whether the other end has sent anything. Before that it may not know the session, and only the first segment can open it.
    is_answered: bool,
    receiver: Receiver,
    sender: Sender,
    counters: Counters,
}

impl Kcp {
    /// Creates a conversation. The client picks its number at random, and the server gets it from [`opens_session`]. Settings are
    /// clamped to their ranges.
    #[must_use]
    pub fn new(conversation: u32, config: Config, now: Instant) -> Self {
        Self::starting_at(0, conversation, config, now)
    }

    fn starting_at(number: u32, conversation: u32, config: Config, now: Instant) -> Self {
        let config = config.clamped();
        Self {
            conversation,
            config,
            clock: Clock { started: now, offset_ms: 0 },
            is_answered: false,
            receiver: Receiver::new(config.receive_window, number),
            sender: Sender::new(&config, number),
            counters: Counters::default(),
        }
    }

    /// The conversation number, which every segment carries.
    #[must_use]
    pub const fn conversation(&self) -> u32 {
        self.conversation
    }

    /// Processes a packet received from a carrier.
    ///
    /// # Errors
    /// [`PacketError`]: all or a part of it was ignored. The session goes on.
    pub fn input(&mut self, now: Instant, packet: &[u8]) -> Result<(), PacketError> {
        let result = self.take_segments(packet);
        self.sender.finish_acks(self.clock.ms(now));
        result
    }

    fn take_segments(&mut self, mut packet: &[u8]) -> Result<(), PacketError> {
        loop {
            let segment = Segment::take(&mut packet)?;
            if segment.conversation != self.conversation {
                return Err(PacketError::Conversation(segment.conversation));
            }
            self.is_answered = true;
            match segment.command {
                Command::Push => {
                    self.receiver.push(segment.number, segment.timestamp, segment.payload, &mut self.counters);
                }
                Command::Ack => self.sender.acknowledge(segment.number, segment.timestamp),
                Command::Ask => self.receiver.request_window_update(),
                Command::Tell => {}
            }
            self.sender.acknowledge_before(segment.next, segment.window);
            if packet.is_empty() {
                return Ok(());
            }
        }
    }

    /// Returns all in-order bytes, which may be none. Unread bytes reduce the window advertised to the peer.
    pub fn recv(&mut self) -> BytesMut {
        self.receiver.take_ready()
    }

    /// Queues bytes and returns the number accepted, at most [`Self::send_room`].
    #[must_use = "the rest must be given again"]
    pub fn send(&mut self, bytes: &[u8]) -> usize {
        self.sender.push(bytes)
    }

    /// How many bytes [`Self::send`] takes now.
    #[must_use]
    pub fn send_room(&self) -> usize {
        self.sender.room()
    }

    /// Appends the next packet to `out`; `false` if there is nothing to send.
    pub fn poll_transmit(&mut self, now: Instant, out: &mut BytesMut) -> bool {
        let now = self.clock.ms(now);
        self.sender.advance(now, &mut self.counters);
        let start = out.len();
        let end = start + usize::from(self.config.mtu);
        let blank = Segment {
            conversation: self.conversation,
            command: Command::Tell,
            window: self.receiver.free(),
            timestamp: now as u32,
            number: 0,
            next: self.receiver.next(),
            payload: &[],
        };
        while end - out.len() >= HEADER_LEN
            && let Some(Ack { number, timestamp }) = self.receiver.next_ack()
        {
            Segment { command: Command::Ack, number, timestamp, ..blank }.put(out);
        }
        if end - out.len() >= HEADER_LEN && self.sender.take_window_probe() {
            Segment { command: Command::Ask, ..blank }.put(out);
        }
        while let Some(room) = (end - out.len()).checked_sub(HEADER_LEN)
            && let Some((number, payload)) = self.sender.next(now, room, &mut self.counters)
        {
            Segment { command: Command::Push, number, payload, ..blank }.put(out);
        }
        // Every segment advertises the window, so a separate update is needed only if the packet is otherwise empty.
        if out.len() == start && self.receiver.is_window_update_due() {
            blank.put(out);
        }
        let has_packet = out.len() > start;
        if has_packet {
            self.receiver.set_advertised(blank.window);
        }
        has_packet
    }

    /// When to call [`Self::poll_transmit`] again, if nothing happens before. `None` while there is nothing to wait for.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.sender.timeout_ms().map(|ms| self.clock.instant(ms))
    }

    /// Signals a new carrier; packets in flight may be lost. All unacknowledged data is retransmitted immediately, and a packet
    /// is sent even if there is none.
    pub fn carrier_changed(&mut self) {
        self.sender.send_all_again();
        if self.is_answered {
            self.receiver.request_window_update();
        }
    }

    /// Bytes taken by [`Self::send`] that were never sent.
    #[must_use]
    pub fn unsent(&self) -> usize {
        self.sender.unsent()
    }

    /// Bytes sent that the other end has not acknowledged.
    #[must_use]
    pub const fn unacknowledged(&self) -> usize {
        self.sender.unacknowledged()
    }

    /// Bytes received that wait for [`Self::recv`], or for a segment that is missing.
    #[must_use]
    pub fn received(&self) -> usize {
        self.receiver.buffered()
    }

    /// Returns whether all data is acknowledged and nothing is left to send, so that the session can idle or be closed.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.unsent() == 0 && self.unacknowledged() == 0 && !self.receiver.has_answer()
    }

    /// Returns the counters.
    #[must_use]
    pub const fn counters(&self) -> Counters {
        self.counters
    }
}

impl fmt::Debug for Kcp {
    /// Omits the payload.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Kcp")
            .field("conversation", &self.conversation)
            .field("unsent", &self.unsent())
            .field("unacknowledged", &self.unacknowledged())
            .field("received", &self.received())
            .field("counters", &self.counters)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
