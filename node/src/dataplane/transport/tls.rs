//! The server side of TLS on a client's socket, using the unbuffered API of rustls.
//!
//! The buffered API reads 4 KiB per system call, and keeps that buffer while the connection is idle. Here one call reads as much
//! as the caller has room for, into a per-thread buffer. A connection only stores what it could not deliver or send.

use std::cell::RefCell;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use rustls::server::{ServerConnectionData, UnbufferedServerConnection};
use rustls::unbuffered::{ConnectionState, EncodeError, EncodeTlsData, EncryptError, UnbufferedStatus, WriteTraffic};
use rustls::{CommonState, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::dataplane::pump::copy::{self, TLS_HEADER_LEN, WORD};

/// The most that one system call reads, and the most plaintext that one writes.
const CALL_LEN_MAX: usize = 64 * 1024;
/// The most plaintext in a record.
const RECORD_LEN_MAX: usize = 16 * 1024;
const CALL_RECORDS_MAX: usize = CALL_LEN_MAX / RECORD_LEN_MAX;
/// The minimum size of a read.
const READ_LEN_MIN: usize = 4 * 1024;
/// The longest handshake message that rustls accepts, with room for its records' headers.
const INCOMPLETE_LEN_MAX: usize = 66 * 1024;

thread_local! {
    static RECORDS: RefCell<Box<[u8]>> = RefCell::new(vec![0; WORD + INCOMPLETE_LEN_MAX + CALL_LEN_MAX].into());
}

/// A TLS connection whose handshake is complete.
pub(crate) struct TlsSocket {
    pub(super) socket: TcpStream,
    session: Session,
    /// The received part of a record or handshake message that is not complete yet.
    incomplete: Vec<u8>,
}

struct Session {
    tls: UnbufferedServerConnection,
    /// Plaintext for which the reader had no room.
    unread: BytesMut,
    /// Records that the socket has not accepted yet.
    unsent: BytesMut,
    peer_has_closed: bool,
    has_closed: bool,
    has_failed: bool,
}

impl std::fmt::Debug for TlsSocket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TlsSocket").field("socket", &self.socket).finish_non_exhaustive()
    }
}

impl TlsSocket {
    /// Performs the handshake.
    ///
    /// # Errors
    /// The socket's error, or [`io::ErrorKind::InvalidData`] with a [`rustls::Error`].
    pub(crate) async fn accept(config: Arc<ServerConfig>, socket: TcpStream) -> io::Result<Box<Self>> {
        let tls = UnbufferedServerConnection::new(config).map_err(invalid)?;
        let session = Session {
            tls,
            unread: BytesMut::new(),
            unsent: BytesMut::new(),
            peer_has_closed: false,
            has_closed: false,
            has_failed: false,
        };
        let mut this = Box::new(Self { socket, session, incomplete: Vec::new() });
        std::future::poll_fn(|cx| this.poll_handshake(cx)).await?;
        Ok(this)
    }

    pub(crate) const fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// What the handshake has negotiated.
    pub(crate) fn state(&self) -> &CommonState {
        &self.session.tls
    }

    fn poll_handshake(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            ready!(self.poll_send(cx))?;
            if !self.state().is_handshaking() {
                return Poll::Ready(Ok(()));
            }
            ready!(self.poll_receive(cx, &mut ReadBuf::new(&mut [])))?;
        }
    }

    /// Reads from the socket once, and appends whatever plaintext that completes to `out`.
    fn poll_receive(&mut self, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let kept = self.incomplete.len();
        if kept > INCOMPLETE_LEN_MAX {
            return Poll::Ready(Err(invalid(rustls::InvalidMessage::HandshakePayloadTooLarge.into())));
        }
        RECORDS.with_borrow_mut(|records| {
            // Offset the buffer so that the plaintext of the first record is word-aligned.
            let start = copy::padding(records.as_ptr(), WORD - TLS_HEADER_LEN);
            let records = &mut records[start..];
            let len = out.remaining().saturating_sub(kept).clamp(READ_LEN_MIN, CALL_LEN_MAX);
            let mut read = ReadBuf::new(&mut records[kept..kept + len]);
            ready!(Pin::new(&mut self.socket).poll_read(cx, &mut read))?;
            let end = kept + read.filled().len();
            if end == kept {
                // Tailscale's clients send no `close_notify`. Every protocol above has its own framing, which shows a truncation.
                self.session.peer_has_closed = kept == 0 && !self.session.tls.is_handshaking();
                let truncated = || io::Error::new(io::ErrorKind::UnexpectedEof, "closed during a TLS handshake or record");
                return Poll::Ready(self.session.peer_has_closed.then_some(()).ok_or_else(truncated));
            }
            if kept > 0 {
                records[..kept].copy_from_slice(&std::mem::take(&mut self.incomplete));
            }
            let processed = self.session.process(&mut records[..end], out, |_, _| Ok(()));
            // Only the alert for an error is sent immediately, and only if the socket accepts it.
            let used = processed.inspect_err(|_| drop(self.socket.try_write(&self.session.unsent)))?;
            self.incomplete = records[used..end].to_vec();
            Poll::Ready(Ok(()))
        })
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let unsent = &mut self.session.unsent;
        while !unsent.is_empty() {
            match ready!(Pin::new(&mut self.socket).poll_write(cx, unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => consume(unsent, written),
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Sends the records that `encrypt` writes for each of `pieces`, or keeps them for [`Self::poll_send`].
    /// There are at most [`CALL_RECORDS_MAX`] pieces.
    fn send<P>(
        &mut self,
        cx: &mut Context<'_>,
        pieces: impl IntoIterator<Item = P>,
        encrypt: impl Fn(&mut WriteTraffic<'_, ServerConnectionData>, P, &mut [u8]) -> Result<usize, EncryptError>,
    ) -> io::Result<()> {
        RECORDS.with_borrow_mut(|records| {
            let mut is_sent = false;
            // rustls allows writing only after it has processed all input, which here holds no complete record.
            let used = self.session.process(&mut self.incomplete, &mut ReadBuf::new(&mut []), |mut traffic, unsent| {
                let mut slices = [IoSlice::new(&[]); CALL_RECORDS_MAX];
                let mut count = 0;
                let mut room = &mut records[..];
                for piece in pieces {
                    let len = encrypt(&mut traffic, piece, room).map_err(io::Error::other)?;
                    // Leave a gap, so that the next record is word-aligned.
                    let (record, rest) = room.split_at_mut(len.next_multiple_of(WORD));
                    slices[count] = IoSlice::new(&record[..len]);
                    count += 1;
                    room = rest;
                }
                write_or_keep(Pin::new(&mut self.socket), cx, &mut slices[..count], unsent)?;
                is_sent = true;
                Ok(())
            })?;
            self.incomplete.drain(..used);
            if is_sent { Ok(()) } else { Err(io::ErrorKind::BrokenPipe.into()) }
        })
    }
}

/// Writes as much of `records` as the socket accepts now, and appends the rest to `unsent`.
fn write_or_keep(
    socket: Pin<&mut TcpStream>,
    cx: &mut Context<'_>,
    mut records: &mut [IoSlice<'_>],
    unsent: &mut BytesMut,
) -> io::Result<()> {
    if unsent.is_empty() {
        let written = match &*records {
            // For a single record, a plain write is cheaper than a vectored one.
            [record] => socket.poll_write(cx, record),
            records => socket.poll_write_vectored(cx, records),
        };
        if let Poll::Ready(written) = written {
            IoSlice::advance_slices(&mut records, written?);
        }
    }
    for record in records {
        copy::append(unsent, record);
    }
    Ok(())
}

impl Session {
    /// Processes every complete record of `input`, then calls `write` if data may be sent. Returns how many bytes it has used.
    fn process(
        &mut self,
        input: &mut [u8],
        out: &mut ReadBuf<'_>,
        write: impl FnOnce(WriteTraffic<'_, ServerConnectionData>, &mut BytesMut) -> io::Result<()>,
    ) -> io::Result<usize> {
        if self.has_failed {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        let mut used = 0;
        loop {
            let UnbufferedStatus { discard, state } = self.tls.process_tls_records(&mut input[used..]);
            used += discard;
            match state {
                Ok(ConnectionState::ReadTraffic(mut traffic)) => {
                    while let Some(record) = traffic.next_record().transpose().map_err(invalid)? {
                        used += record.discard;
                        let (fits, rest) = record.payload.split_at(record.payload.len().min(out.remaining()));
                        copy::append(out, fits);
                        copy::append(&mut self.unread, rest);
                    }
                }
                Ok(ConnectionState::EncodeTlsData(data)) => encode(data, &mut self.unsent)?,
                Ok(ConnectionState::TransmitTlsData(data)) => data.done(),
                Ok(ConnectionState::PeerClosed) => self.peer_has_closed = true,
                Ok(ConnectionState::WriteTraffic(traffic)) => return write(traffic, &mut self.unsent).map(|()| used),
                Ok(_) => return Ok(used),
                Err(error) => {
                    self.has_failed = true;
                    // Collect the alert for the peer. rustls returns it, and any records queued before it, before it looks at any
                    // input.
                    while self.tls.wants_write()
                        && let Ok(ConnectionState::EncodeTlsData(alert)) = self.tls.process_tls_records(&mut []).state
                    {
                        encode(alert, &mut self.unsent)?;
                    }
                    return Err(invalid(error));
                }
            }
        }
    }
}

fn encode(mut data: EncodeTlsData<'_, ServerConnectionData>, unsent: &mut BytesMut) -> io::Result<()> {
    let start = unsent.len();
    if let Err(EncodeError::InsufficientSize(size)) = data.encode(&mut []) {
        unsent.resize(start + size.required_size, 0);
        data.encode(&mut unsent[start..]).map_err(io::Error::other)?;
    }
    Ok(())
}

/// Drops the first `len` bytes, and frees the buffer once it is empty.
fn consume(buffer: &mut BytesMut, len: usize) {
    buffer.advance(len);
    if buffer.is_empty() {
        *buffer = BytesMut::new();
    }
}

fn invalid(error: rustls::Error) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

impl AsyncRead for TlsSocket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let (room, unread) = (out.remaining(), &mut self.session.unread);
        if !unread.is_empty() {
            let len = room.min(unread.len());
            copy::append(out, &unread[..len]);
            consume(unread, len);
        }
        while room > 0 && out.remaining() == room && !self.session.peer_has_closed {
            ready!(self.poll_receive(cx, out))?;
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for TlsSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_send(cx))?;
        let bytes = &bytes[..bytes.len().min(CALL_LEN_MAX)];
        self.send(cx, bytes.chunks(RECORD_LEN_MAX), |traffic, piece, room| traffic.encrypt(piece, room))?;
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_write_vectored(self: Pin<&mut Self>, cx: &mut Context<'_>, slices: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        let mut bytes = Vec::new();
        for slice in slices {
            bytes.extend_from_slice(&slice[..slice.len().min(CALL_LEN_MAX - bytes.len())]);
        }
        self.poll_write(cx, &bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_send(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !std::mem::replace(&mut self.session.has_closed, true) {
            self.send(cx, [()], |traffic, (), room| traffic.queue_close_notify(room))?;
        }
        ready!(self.poll_send(cx))?;
        match ready!(Pin::new(&mut self.socket).poll_shutdown(cx)) {
            Err(error) if error.kind() == io::ErrorKind::NotConnected => Poll::Ready(Ok(())),
            closed => Poll::Ready(closed),
        }
    }
}

#[cfg(test)]
mod tests;
