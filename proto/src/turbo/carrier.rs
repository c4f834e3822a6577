//! Packets on a TCP connection that may be cut anywhere: the identifier of the session first, then each packet behind its length.
//!
//! The client begins every connection of a session with the same [`SessionId`]; the server sends none. From there on both directions are
//! alike: a big-endian `u16` length, and so many bytes. Nothing is acknowledged or closed here. What a connection takes with it when it
//! ends, KCP sends again on the next.

use std::fmt;
use std::str::FromStr;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use rand::RngCore;

use crate::limits::{TURBO_PACKET_LEN_MAX, TURBO_PACKET_LEN_TAKEN_MAX};

/// Length of a [`SessionId`].
pub const SESSION_ID_LEN: usize = 8;
/// Length of a packet's length.
pub const PREFIX_LEN: usize = 2;

/// Names a session on all its connections. Whoever knows it can take the session over, so it is a secret: `Debug` is redacted, and there is
/// no `Display`.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct SessionId([u8; SESSION_ID_LEN]);

impl SessionId {
    /// A fresh one. It never begins as the request for a WebSocket does, so that a server can take carriers of both kinds.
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

    /// Takes the identifier off the start of a connection; `None` if more bytes are needed.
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

/// A packet that nobody sends: the connection is of another protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid packet length: {0} bytes")]
pub struct TooLong(pub usize);

/// The packet at the start of `buf`, which stays there behind its [`PREFIX_LEN`] bytes; `None` if more bytes are needed. For whoever must
/// know the first packet of a connection to decide where it belongs.
///
/// # Errors
/// [`TooLong`], above [`TURBO_PACKET_LEN_TAKEN_MAX`].
pub fn peek(buf: &[u8]) -> Result<Option<&[u8]>, TooLong> {
    let Some((prefix, rest)) = buf.split_first_chunk::<PREFIX_LEN>() else { return Ok(None) };
    let len = usize::from(u16::from_be_bytes(*prefix));
    if len > TURBO_PACKET_LEN_TAKEN_MAX { Err(TooLong(len)) } else { Ok(rest.get(..len)) }
}

/// Turns what follows the identifier into packets. Owns no buffer.
#[derive(Debug, Default)]
pub struct Decoder {
    /// Bytes of a packet that is too long which have not arrived yet.
    skip: usize,
    skipped: u64,
}

impl Decoder {
    /// Behind the identifier, or at the start of what a server sends.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Takes the next packet off the front of `buf`; `None` if more bytes are needed. Empty packets are passed over, and so are those above
    /// [`TURBO_PACKET_LEN_TAKEN_MAX`], which nobody sends: a connection never needs a buffer for more.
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

/// Appends the packet that `write` appends, behind its length: call it again and again, and many packets go out in one write.
///
/// `write` says whether there was one, as [`Kcp::poll_transmit`](super::kcp::Kcp::poll_transmit) does. If not, or if it is longer than
/// [`TURBO_PACKET_LEN_MAX`], `out` stays as it was and the answer is `false`.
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
