//! Reads and writes the frames of a checked stream (`tunnels.md` section 2).
//!
//! A checked stream marks and acknowledges its end, so that a cut connection cannot be mistaken for a complete transfer.

use std::io;

use causeway_proto::text::printable;
use causeway_proto::tunnel::frame::{HEADER_LEN, Header, Kind, REASON_LEN_MAX};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The longest payload that is sent. With its header it fills two TLS records.
pub const PAYLOAD_LEN_MAX: usize = 32 * 1024 - HEADER_LEN;

/// A frame other than a reset.
#[derive(Debug, PartialEq, Eq)]
pub enum Frame<'a> {
    /// Stream data; empty for a keepalive.
    Data(&'a [u8]),
    /// The peer has no more data.
    End,
    /// The peer has delivered all of our data.
    Ack,
}

/// The source of the I/O error that a reset frame causes.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct PeerReset(String);

impl PeerReset {
    /// Returns the peer's reason if a reset frame has caused `error`.
    #[must_use]
    pub fn reason(error: &io::Error) -> Option<String> {
        Some(error.get_ref()?.downcast_ref::<Self>()?.0.clone())
    }
}

/// The receiving half of a framed stream.
#[derive(Debug)]
pub struct FrameReader<R> {
    io: R,
    payload: Vec<u8>,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    /// Wraps a byte stream.
    pub const fn new(io: R) -> Self {
        Self { io, payload: Vec::new() }
    }

    /// Reads the next frame. Not cancel safe.
    ///
    /// # Errors
    /// The stream was cut, the peer has reset it ([`PeerReset`]), or the frame is invalid.
    pub async fn next(&mut self) -> io::Result<Frame<'_>> {
        let mut header = [0; HEADER_LEN];
        self.io.read_exact(&mut header).await.map_err(cut)?;
        let Header { kind, len } = Header::decode(header).ok_or_else(invalid)?;
        self.payload.resize(len.into(), 0);
        self.io.read_exact(&mut self.payload).await.map_err(cut)?;
        match kind {
            Kind::Data => Ok(Frame::Data(&self.payload)),
            Kind::End => Ok(Frame::End),
            Kind::Ack => Ok(Frame::Ack),
            Kind::Reset => {
                let reason = printable(&String::from_utf8_lossy(&self.payload)).into_owned();
                Err(io::Error::new(io::ErrorKind::ConnectionReset, PeerReset(reason)))
            }
        }
    }

    /// Discards input until the peer closes. Closing a socket with unread input would reset it, and could destroy our last frame.
    pub async fn drain(&mut self) {
        drop(tokio::io::copy(&mut self.io, &mut tokio::io::sink()).await);
    }
}

/// Replaces an unexpected-EOF error with one that says that the connection was cut.
pub(crate) fn cut(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => io::Error::new(error.kind(), "the connection was cut before the end of the stream"),
        _ => error,
    }
}

pub(super) fn invalid() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the peer sent an invalid frame")
}

/// The sending half of a framed stream.
#[derive(Debug)]
pub struct FrameWriter<W> {
    io: W,
    /// The rest of a frame whose send was cancelled. It is written before the next frame.
    unsent: bytes::BytesMut,
}

impl<W: AsyncWrite + Unpin> FrameWriter<W> {
    /// Wraps a byte stream.
    pub fn new(io: W) -> Self {
        Self { io, unsent: bytes::BytesMut::new() }
    }

    /// Sends and flushes `frame`. Long data is split. If the call is cancelled, the framing stays intact.
    ///
    /// # Errors
    /// The stream has failed.
    pub async fn send(&mut self, frame: Frame<'_>) -> io::Result<()> {
        match frame {
            Frame::Data([]) => self.push(Kind::Data, &[]),
            Frame::Data(data) => data.chunks(PAYLOAD_LEN_MAX).for_each(|payload| self.push(Kind::Data, payload)),
            Frame::End => self.push(Kind::End, &[]),
            Frame::Ack => self.push(Kind::Ack, &[]),
        }
        self.io.write_all_buf(&mut self.unsent).await?;
        self.io.flush().await
    }

    /// Closes this direction, after sending a reset frame if there is a `failure`. Errors are ignored, because the peer then sees
    /// the stream as cut.
    pub async fn close(&mut self, failure: Option<&str>) {
        if let Some(reason) = failure {
            self.push(Kind::Reset, &reason.as_bytes()[..reason.floor_char_boundary(REASON_LEN_MAX)]);
        }
        if self.io.write_all_buf(&mut self.unsent).await.is_ok() {
            drop(self.io.shutdown().await);
        }
    }

    fn push(&mut self, kind: Kind, payload: &[u8]) {
        self.unsent.extend_from_slice(&Header { kind, len: payload.len() as u16 }.encode());
        self.unsent.extend_from_slice(payload);
    }
}
