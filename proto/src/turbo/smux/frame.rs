//! Encodes and decodes smux frames: version, command, length and stream ID, then the payload. All integers are
//! little-endian.

use bytes::{BufMut, BytesMut};

use super::StreamId;

/// Version, command, length, stream.
pub(super) const HEADER_LEN: usize = 8;
/// Length of the payload of a window update (UPD).
const UPD_LEN: usize = 8;
/// Maximum length of a frame that carries no stream data.
pub(super) const CONTROL_LEN_MAX: usize = HEADER_LEN + UPD_LEN;

const SYN: u8 = 0;
const FIN: u8 = 1;
const PSH: u8 = 2;
const NOP: u8 = 3;
const UPD: u8 = 4;

/// The protocol version. Both sides must use the same one; it is not negotiated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Version {
    /// One window for the whole session, so an unread stream can stall all others.
    V1 = 1,
    /// Each stream has a window of its own.
    V2 = 2,
}

impl Version {
    pub(super) const fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            1 => Some(Self::V1),
            2 => Some(Self::V2),
            _ => None,
        }
    }
}

/// The peer sent an invalid frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FrameError {
    /// The version is neither 1 nor 2, or differs from that of earlier frames.
    #[error("unsupported smux version {0}")]
    Version(u8),
    /// A command that this version does not have.
    #[error("unknown smux command {0}")]
    Command(u8),
    /// Wrong length for its command.
    #[error("invalid length for smux command {command}: {len} bytes")]
    Length {
        /// The command.
        command: u8,
        /// The length in the frame's header.
        len: u16,
    },
}

/// One frame. For a data frame, this is only the header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Frame {
    /// Opens a stream.
    Syn(StreamId),
    /// No more data from the sender.
    Fin(StreamId),
    /// This many bytes of data follow.
    Psh(StreamId, u16),
    /// A keepalive.
    Nop,
    /// A window update: the sender has read `consumed` bytes in total (mod 2^32), and accepts `window` more.
    Upd { stream: StreamId, consumed: u32, window: u32 },
}

impl Frame {
    pub(super) fn encode(self, version: Version, out: &mut BytesMut) {
        let (command, len, stream) = match self {
            Self::Syn(stream) => (SYN, 0, stream),
            Self::Fin(stream) => (FIN, 0, stream),
            Self::Psh(stream, len) => (PSH, len, stream),
            Self::Nop => (NOP, 0, StreamId(0)),
            Self::Upd { stream, .. } => (UPD, UPD_LEN as u16, stream),
        };
        out.put_slice(&[version as u8, command]);
        out.put_u16_le(len);
        out.put_u32_le(stream.0);
        if let Self::Upd { consumed, window, .. } = self {
            out.put_u32_le(consumed);
            out.put_u32_le(window);
        }
    }
}

/// Decodes frames from a byte stream. It buffers at most one partial frame, and no stream data.
#[derive(Clone, Debug)]
pub(super) struct Decoder {
    /// `None` until the first frame determines the version.
    version: Option<Version>,
    begun: [u8; CONTROL_LEN_MAX],
    len: usize,
}

impl Decoder {
    pub(super) const fn new(version: Option<Version>) -> Self {
        Self { version, begun: [0; CONTROL_LEN_MAX], len: 0 }
    }

    pub(super) const fn version(&self) -> Option<Version> {
        self.version
    }

    /// The buffered part of an incomplete frame.
    pub(super) fn begun(&self) -> &[u8] {
        &self.begun[..self.len]
    }

    /// Consumes bytes from `bytes` until they form a frame. The caller must consume the data that follows a
    /// [`Frame::Psh`].
    pub(super) fn decode(&mut self, bytes: &mut &[u8]) -> Result<Option<Frame>, FrameError> {
        loop {
            let wanted = if self.len < HEADER_LEN { HEADER_LEN } else { CONTROL_LEN_MAX };
            let (taken, rest) = bytes.split_at(bytes.len().min(wanted - self.len));
            self.begun[self.len..self.len + taken.len()].copy_from_slice(taken);
            self.len += taken.len();
            *bytes = rest;
            if self.len < wanted {
                return Ok(None);
            }
            if let Some(frame) = self.parse()? {
                self.len = 0;
                return Ok(Some(frame));
            }
        }
    }

    /// Parses the buffered header and any payload of a window update. Returns `None` if more bytes are needed.
    fn parse(&mut self) -> Result<Option<Frame>, FrameError> {
        let [version, command, l0, l1, s0, s1, s2, s3, c0, c1, c2, c3, w0, w1, w2, w3] = self.begun;
        let spoken = Version::from_byte(version).filter(|version| self.version.is_none_or(|agreed| agreed == *version));
        let spoken = spoken.ok_or(FrameError::Version(version))?;
        let (len, stream) = (u16::from_le_bytes([l0, l1]), StreamId(u32::from_le_bytes([s0, s1, s2, s3])));
        let frame = match (command, usize::from(len)) {
            (SYN, 0) => Frame::Syn(stream),
            (FIN, 0) => Frame::Fin(stream),
            (PSH, _) => Frame::Psh(stream, len),
            (NOP, 0) => Frame::Nop,
            (UPD, UPD_LEN) if spoken == Version::V2 => {
                if self.len == HEADER_LEN {
                    return Ok(None);
                }
                Frame::Upd {
                    stream,
                    consumed: u32::from_le_bytes([c0, c1, c2, c3]),
                    window: u32::from_le_bytes([w0, w1, w2, w3]),
                }
            }
            (SYN | FIN | NOP, _) => return Err(FrameError::Length { command, len }),
            (UPD, _) if spoken == Version::V2 => return Err(FrameError::Length { command, len }),
            _ => return Err(FrameError::Command(command)),
        };
        self.version = Some(spoken);
        Ok(Some(frame))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: StreamId = StreamId(0x0403_0201);

    fn decode(version: Option<Version>, mut bytes: &[u8]) -> Result<Option<Frame>, FrameError> {
        Decoder::new(version).decode(&mut bytes)
    }

    #[test]
    fn every_command_has_the_bytes_that_are_published() {
        let upd = Frame::Upd { stream: ID, consumed: 0x0102, window: 0x0001_0000 };
        for (frame, bytes) in [
            (Frame::Syn(ID), &[2, 0, 0, 0, 1, 2, 3, 4][..]),
            (Frame::Fin(ID), &[2, 1, 0, 0, 1, 2, 3, 4]),
            (Frame::Psh(ID, 0x8001), &[2, 2, 1, 0x80, 1, 2, 3, 4]),
            (Frame::Nop, &[2, 3, 0, 0, 0, 0, 0, 0]),
            (upd, &[2, 4, 8, 0, 1, 2, 3, 4, 2, 1, 0, 0, 0, 0, 1, 0]),
        ] {
            let mut out = BytesMut::new();
            frame.encode(Version::V2, &mut out);
            assert_eq!(out, bytes, "{frame:?}");
            for cut in 0..bytes.len() {
                let (mut decoder, mut rest) = (Decoder::new(None), &bytes[cut..]);
                assert_eq!(decoder.decode(&mut &bytes[..cut]), Ok(None), "{frame:?} of {cut} bytes");
                assert_eq!(decoder.decode(&mut rest), Ok(Some(frame)));
                assert_eq!((rest.len(), decoder.begun().len(), decoder.version()), (0, 0, Some(Version::V2)));
            }
        }
    }

    #[test]
    fn what_is_no_frame_of_the_session_is_refused_by_name() {
        let v1 = Some(Version::V1);
        for (version, header, error) in [
            (None, [3, 0, 0, 0], FrameError::Version(3)),
            (None, [0, 0, 0, 0], FrameError::Version(0)),
            (v1, [2, 0, 0, 0], FrameError::Version(2)),
            (None, [2, 5, 0, 0], FrameError::Command(5)),
            (v1, [1, 4, 8, 0], FrameError::Command(4)),
            (None, [2, 0, 1, 0], FrameError::Length { command: 0, len: 1 }),
            (None, [2, 1, 0, 1], FrameError::Length { command: 1, len: 256 }),
            (None, [1, 3, 8, 0], FrameError::Length { command: 3, len: 8 }),
            (None, [2, 4, 7, 0], FrameError::Length { command: 4, len: 7 }),
        ] {
            assert_eq!(decode(version, &[header, [0; 4]].concat()), Err(error));
        }
    }
}
