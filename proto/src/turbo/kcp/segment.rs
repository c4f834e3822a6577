//! The wire format of KCP segments: a 24-byte little-endian header, then the payload. A packet holds one or more
//! segments.

use bytes::{Buf, BufMut, BytesMut};

use super::PacketError;
use crate::limits::TURBO_PACKET_LEN_TAKEN_MAX;

/// Length of a segment's header.
pub(super) const HEADER_LEN: usize = 24;
/// Longest payload that is accepted.
pub(super) const PAYLOAD_LEN_MAX: usize = TURBO_PACKET_LEN_TAKEN_MAX - HEADER_LEN;

/// The type of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Command {
    /// Carries a piece of the stream.
    Push = 81,
    /// Acknowledges the Push of the same number, and returns its timestamp.
    Ack = 82,
    /// Requests the peer's window (a window probe).
    Ask = 83,
    /// Advertises the window.
    Tell = 84,
}

impl Command {
    const fn from_byte(byte: u8) -> Option<Self> {
        Some(match byte {
            81 => Self::Push,
            82 => Self::Ack,
            83 => Self::Ask,
            84 => Self::Tell,
            _ => return None,
        })
    }
}

/// One segment. The header's fragment count is ignored, because all payloads form one byte stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Segment<'a> {
    pub(super) conversation: u32,
    pub(super) command: Command,
    /// The sender's free receive window, in segments.
    pub(super) window: u16,
    /// When the Push was sent, in milliseconds on its sender's clock.
    pub(super) timestamp: u32,
    pub(super) number: u32,
    /// The cumulative acknowledgement: the sender has received every segment below this number.
    pub(super) next: u32,
    pub(super) payload: &'a [u8],
}

impl<'a> Segment<'a> {
    /// Takes the next segment off the front of a packet.
    pub(super) fn take(packet: &mut &'a [u8]) -> Result<Self, PacketError> {
        if packet.len() < HEADER_LEN {
            return Err(PacketError::Short(packet.len()));
        }
        let (mut header, rest) = packet.split_at(HEADER_LEN);
        let conversation = header.get_u32_le();
        let command = header.get_u8();
        let command = Command::from_byte(command).ok_or(PacketError::Command(command))?;
        let _fragments = header.get_u8();
        let (window, timestamp) = (header.get_u16_le(), header.get_u32_le());
        let (number, next, len) = (header.get_u32_le(), header.get_u32_le(), header.get_u32_le());
        let Some((payload, rest)) = rest.split_at_checked(len as usize).filter(|(payload, _)| payload.len() <= PAYLOAD_LEN_MAX)
        else {
            return Err(PacketError::Length(len));
        };
        *packet = rest;
        Ok(Self { conversation, command, window, timestamp, number, next, payload })
    }

    /// Appends the segment.
    pub(super) fn put(&self, out: &mut BytesMut) {
        out.reserve(HEADER_LEN + self.payload.len());
        out.put_u32_le(self.conversation);
        out.put_u8(self.command as u8);
        out.put_u8(0);
        out.put_u16_le(self.window);
        out.put_u32_le(self.timestamp);
        out.put_u32_le(self.number);
        out.put_u32_le(self.next);
        out.put_u32_le(self.payload.len() as u32);
        out.put_slice(self.payload);
    }
}

/// Whether a sequence number precedes another. Numbers wrap around, so half of all numbers precede each one.
pub(super) const fn is_before(number: u32, other: u32) -> bool {
    number.wrapping_sub(other).cast_signed() < 0
}

/// Returns the conversation number if the packet may open a session.
///
/// KCP has no handshake, and kcp-go servers start a session for any packet. A server that has lost the session, or never had it,
/// then acknowledges data that it cannot deliver, which the client never retransmits. A session therefore starts only with its
/// first segment, from a peer that has received nothing. Any other packet of an unknown session must get no response.
#[must_use]
pub fn opens_session(mut packet: &[u8]) -> Option<u32> {
    let first = Segment::take(&mut packet).ok()?;
    (first.command == Command::Push && first.number == 0 && first.next == 0).then_some(first.conversation)
}
