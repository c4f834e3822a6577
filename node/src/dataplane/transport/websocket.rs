//! Adapts a WebSocket to a byte stream, so that the DERP code and its readers and writers need not know about it (`derp.md`
//! section 4.4).

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::SystemTime;

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use bytes::{Buf, Bytes, BytesMut};
use causeway_proto::websocket::{CloseCode, Decoder, FrameError, Handshake, KEY_SUFFIX, MessageHeader, SUBPROTOCOL, close, pong};
use data_encoding::BASE64;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};

/// The longest message written. Tailscale clients outside browsers reject longer ones.
const MESSAGE_LEN_MAX: usize = 32 * 1024;

/// The response to a client's handshake.
#[must_use]
pub(crate) fn switching_protocols(handshake: &Handshake, now: SystemTime) -> String {
    switching_protocols_with(handshake, now, "")
}

/// As [`switching_protocols`], with additional header lines.
pub(crate) fn switching_protocols_with(handshake: &Handshake, now: SystemTime, headers: &str) -> String {
    let accept = digest(&SHA1_FOR_LEGACY_USE_ONLY, format!("{}{KEY_SUFFIX}", handshake.key).as_bytes());
    let accept = BASE64.encode(accept.as_ref());
    let protocol = if handshake.speaks_derp { format!("Sec-WebSocket-Protocol: {SUBPROTOCOL}\r\n") } else { String::new() };
    format!(
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: {accept}\r\n\
         {protocol}{headers}Date: {}\r\n\r\n",
        httpdate::fmt_http_date(now)
    )
}

/// Closes the WebSocket of a client that lacks the subprotocol, with a policy violation.
///
/// # Errors
/// The transport failed.
pub(crate) async fn refuse<Io: AsyncWrite + Unpin>(io: &mut Io) -> io::Result<()> {
    io.write_all(&close(CloseCode::POLICY)).await?;
    io.shutdown().await
}

/// The byte stream inside a WebSocket. Each write becomes one binary message, or several if it is long. Received messages are
/// concatenated.
#[derive(Debug)]
pub(crate) struct WebSocketStream<Io> {
    pub(super) io: Io,
    decoder: Decoder,
    /// Payload that arrived with the handshake. It is returned before anything is read from `io`.
    early: BytesMut,
    /// Control frames and the current message's header, which are written before its payload.
    head: Bytes,
    /// The payload bytes that the current message still needs.
    message_left: usize,
    /// The last write is pending. `io` holds the writer's waker, so the reader must not write.
    write_waits: bool,
    /// A control frame that waits for the end of a message.
    control: Option<Vec<u8>>,
    close_sent: bool,
    half_close: bool,
}

impl<Io> WebSocketStream<Io> {
    /// Wraps `io` after the handshake has been answered. `buffered` holds the bytes that followed the client's request.
    ///
    /// # Errors
    /// `buffered` violates the protocol.
    pub(crate) fn new(io: Io, mut buffered: BytesMut) -> Result<Self, FrameError> {
        let mut decoder = Decoder::default();
        let len = decoder.decode(&mut buffered)?;
        buffered.truncate(len);
        let mut stream = Self {
            io,
            decoder,
            early: buffered,
            head: Bytes::new(),
            message_left: 0,
            write_waits: false,
            control: None,
            close_sent: false,
            half_close: false,
        };
        stream.control = stream.decoder.take_pong().map(|payload| pong(&payload));
        Ok(stream)
    }

    /// Makes a shutdown close only the sending direction, with a Close frame, because HTTP proxies close both directions on a TCP
    /// half-close.
    ///
    /// The payload must mark its own end, because the transport may then end without a TLS alert.
    pub(crate) const fn with_half_close(mut self) -> Self {
        self.half_close = true;
        self
    }

    /// The underlying transport.
    pub(crate) const fn get_ref(&self) -> &Io {
        &self.io
    }
}

impl<Io: AsyncRead + AsyncWrite + Unpin> AsyncRead for WebSocketStream<Io> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        if !this.early.is_empty() {
            let len = this.early.len().min(buf.remaining());
            buf.put_slice(&this.early.split_to(len));
            return Poll::Ready(Ok(()));
        }
        let before = buf.filled().len();
        while buf.remaining() > 0 {
            if let Some(code) = this.decoder.closed() {
                return Poll::Ready(ended(code));
            }
            ready!(Pin::new(&mut this.io).poll_read(cx, buf))?;
            let read = buf.filled().len() - before;
            if read == 0 {
                return Poll::Ready(if this.decoder.is_at_border() { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) });
            }
            let decoded = this.decoder.decode(&mut buf.filled_mut()[before..]);
            // If only headers arrived, read again, because an empty read would mean EOF.
            buf.set_filled(before + *decoded.as_ref().unwrap_or(&0));
            this.answer(decoded.as_ref().err());
            decoded.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
            if buf.filled().len() > before {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}

/// Maps a close code to EOF or an error.
fn ended(code: CloseCode) -> io::Result<()> {
    if code.is_orderly() {
        Ok(())
    } else {
        Err(io::Error::new(io::ErrorKind::ConnectionAborted, format!("closed with {}", code.0)))
    }
}

impl<Io: AsyncWrite + Unpin> WebSocketStream<Io> {
    /// Queues the pong or Close frame that the last read requires, and writes it unless a message is in progress.
    fn answer(&mut self, error: Option<&FrameError>) {
        let code = error.map(FrameError::close_code).or_else(|| self.decoder.closed());
        let frame = match code {
            Some(_) if self.close_sent => return,
            Some(code) => Some(close(code)),
            None => self.decoder.take_pong().map(|payload| pong(&payload)),
        };
        self.close_sent |= code.is_some();
        // A newer pong replaces an unsent one, and a Close frame replaces anything.
        if frame.is_none() {
            return;
        }
        self.control = frame;
        // Polling `io` here would replace the waker of a pending writer. That writer sends the frame instead.
        if self.write_waits || self.message_left > 0 {
            return;
        }
        let mut cx = Context::from_waker(Waker::noop());
        // If this is pending or fails, the next write continues it or fails too.
        if let Poll::Ready(Ok(())) = self.poll_head(&mut cx) {
            drop(Pin::new(&mut self.io).poll_flush(&mut cx));
        }
    }

    /// Writes pending control frames and the message header.
    fn poll_head(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.head.is_empty() && self.message_left == 0 {
            self.head = self.control.take().map(Bytes::from).unwrap_or_default();
        }
        while !self.head.is_empty() {
            let written = ready!(Pin::new(&mut self.io).poll_write(cx, &self.head))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.head.advance(written);
        }
        Poll::Ready(Ok(()))
    }

    /// Starts a message of `payload_len` bytes, after any pending control frame.
    fn begin(&mut self, payload_len: usize) {
        let mut head = BytesMut::from(&self.head[..]);
        head.extend_from_slice(&self.control.take().unwrap_or_default());
        head.extend_from_slice(MessageHeader::new(payload_len).as_bytes());
        self.head = head.freeze();
        self.message_left = payload_len;
    }

    /// Writes header and payload together, so that they share a TLS record and a segment.
    fn poll_message(&mut self, cx: &mut Context<'_>, payload: &[u8]) -> Poll<io::Result<usize>> {
        if self.message_left == 0 {
            self.begin(payload.len().min(MESSAGE_LEN_MAX));
        }
        let payload = &payload[..payload.len().min(self.message_left)];
        loop {
            let both = [IoSlice::new(&self.head), IoSlice::new(payload)];
            let both = if self.head.is_empty() { &both[1..] } else { &both };
            let written = ready!(Pin::new(&mut self.io).poll_write_vectored(cx, both))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            let of_head = written.min(self.head.len());
            self.head.advance(of_head);
            let of_payload = written - of_head;
            if of_payload > 0 {
                self.message_left -= of_payload;
                return Poll::Ready(Ok(of_payload));
            }
        }
    }
}

impl<Io: AsyncWrite + Unpin> AsyncWrite for WebSocketStream<Io> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, payload: &[u8]) -> Poll<io::Result<usize>> {
        if payload.is_empty() {
            return Poll::Ready(Ok(0));
        }
        let written = self.poll_message(cx, payload);
        self.write_waits = written.is_pending();
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let flushed = match this.poll_head(cx) {
            Poll::Ready(Ok(())) => Pin::new(&mut this.io).poll_flush(cx),
            unfinished => unfinished,
        };
        this.write_waits = flushed.is_pending();
        flushed
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        if !std::mem::replace(&mut this.close_sent, true) {
            this.control = Some(close(CloseCode::NORMAL));
        }
        ready!(this.poll_head(cx))?;
        if this.half_close { self.poll_flush(cx) } else { Pin::new(&mut this.io).poll_shutdown(cx) }
    }
}

#[cfg(test)]
mod tests;
