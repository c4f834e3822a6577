//! Packet framing for TCP connections that may fail at any point: a session ID, then length-prefixed packets.
//!
//! The client starts every connection of a session with the same [`SessionId`]; the server sends none. After that, both
//! directions carry packets with a big-endian `u16` length prefix. This layer has no acknowledgements and no close handshake. KCP
//! retransmits data lost with one connection on the next.

use std::fmt;
use std::str::FromStr;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use rand::RngCore;

use crate::limits::{TURBO_PACKET_LEN_MAX, TURBO_PACKET_LEN_TAKEN_MAX};

/// Length of a [`SessionId`].
pub const SESSION_ID_LEN: usize = 8;
/// Size of a packet's length prefix.
pub const PREFIX_LEN: usize = 2;

/// Identifies a session across its connections. It is a secret, because it suffices to take over the session: `Debug` is redacted
/// and there is no `Display`.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct SessionId([u8; SESSION_ID_LEN]);

impl SessionId {
    /// Generates a random ID. It never starts like a WebSocket request, so that a server can accept both kinds of carrier.
    #[must_use]
    pub fn generate() -> Self {
        let mut bytes = [0; SESSION_ID_LEN];
        loop {
            rand::rng().fill_bytes(&mut bytes);
            if !bytes.starts_with(b"GET ") {
                return Self(bytes);
            }
        }
    }

    /// From the bytes on the wire.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; SESSION_ID_LEN]) -> Self {
        Self(bytes)
    }

    /// Consumes the ID at the start of a connection. Returns `None` if more bytes are needed.
    pub fn take(buf: &mut BytesMut) -> Option<Self> {
        let bytes = *buf.first_chunk()?;
        buf.advance(SESSION_ID_LEN);
        Some(Self(bytes))
    }

    /// The bytes that start each connection of a client. Do not log them.
    #[must_use]
    pub const fn expose_bytes(&self) -> &[u8; SESSION_ID_LEN] {
        &self.0
    }

    /// 16 lower-case hex digits. Do not log them.
    #[must_use]
    pub fn expose_text(&self) -> String {
        HEXLOWER.encode(&self.0)
    }
}

impl fmt::Debug for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SessionId(redacted)")
    }
}

/// The text is not 16 hex digits. Never echoes the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid session id: expected 16 hex digits")]
pub struct ParseSessionIdError;

impl FromStr for SessionId {
    type Err = ParseSessionIdError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.len() != 2 * SESSION_ID_LEN {
            return Err(ParseSessionIdError);
        }
        let mut bytes = [0; SESSION_ID_LEN];
        HEXLOWER_PERMISSIVE.decode_mut(text.as_bytes(), &mut bytes).map_err(|_| ParseSessionIdError)?;
        Ok(Self(bytes))
    }
}

/// A packet is longer than any peer sends, so the connection uses another protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid packet length: {0} bytes")]
pub struct TooLong(pub usize);

/// Returns the first packet in `buf`, after its [`PREFIX_LEN`] bytes of prefix, without consuming it. Returns `None` if more
/// bytes are needed. Use it to dispatch a connection by its first packet.
///
/// # Errors
/// [`TooLong`], above [`TURBO_PACKET_LEN_TAKEN_MAX`].
pub fn peek(buf: &[u8]) -> Result<Option<&[u8]>, TooLong> {
    let Some((prefix, rest)) = buf.split_first_chunk::<PREFIX_LEN>() else { return Ok(None) };
    let len = usize::from(u16::from_be_bytes(*prefix));
    if len > TURBO_PACKET_LEN_TAKEN_MAX { Err(TooLong(len)) } else { Ok(rest.get(..len)) }
}

/// Splits the bytes after the session ID into packets. The caller owns the buffer.
#[derive(Debug, Default)]
pub struct Decoder {
    /// Bytes of an oversized packet that are still to be skipped.
    skip: usize,
    skipped: u64,
}

impl Decoder {
    /// Creates a decoder for the bytes after the session ID, or for the start of a server's output.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Decodes the next packet from `buf`, or returns `None` if more bytes are needed. Skips empty packets and those above
    /// [`TURBO_PACKET_LEN_TAKEN_MAX`], which no peer sends, so a connection never needs a larger buffer.
    pub fn decode(&mut self, buf: &mut BytesMut) -> Option<Bytes> {
        loop {
            let arrived = self.skip.min(buf.len());
            buf.advance(arrived);
            self.skip -= arrived;
            if self.skip > 0 {
                return None;
            }
            let len = usize::from(u16::from_be_bytes(*buf.first_chunk::<PREFIX_LEN>()?));
            if (1..=TURBO_PACKET_LEN_TAKEN_MAX).contains(&len) {
                if buf.len() - PREFIX_LEN < len {
                    return None;
                }
                buf.advance(PREFIX_LEN);
                return Some(buf.split_to(len).freeze());
            }
            buf.advance(PREFIX_LEN);
            self.skip = len;
            self.skipped += u64::from(len > 0);
        }
    }

    /// How many packets were too long since the last call.
    pub const fn take_skipped(&mut self) -> u64 {
        std::mem::replace(&mut self.skipped, 0)
    }
}

/// Appends the packet produced by `write`, with its length prefix. Call it repeatedly to batch packets into one write.
///
/// `write` returns whether it produced a packet, like [`Kcp::poll_transmit`](super::kcp::Kcp::poll_transmit). If it did not, or
/// the packet exceeds [`TURBO_PACKET_LEN_MAX`], this function leaves `out` unchanged and returns `false`.
pub fn encode(out: &mut BytesMut, write: impl FnOnce(&mut BytesMut) -> bool) -> bool {
    let start = out.len();
    out.put_u16(0);
    let has_packet = write(out);
    let len = out.len() - start - PREFIX_LEN;
    match u16::try_from(len) {
        Ok(prefix) if has_packet && len <= TURBO_PACKET_LEN_MAX => {
            out[start..start + PREFIX_LEN].copy_from_slice(&prefix.to_be_bytes());
            true
        }
        _ => {
            out.truncate(start);
            false
        }
    }
}

#[cfg(test)]
mod tests;
