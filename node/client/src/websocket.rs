//! The client side of a WebSocket that carries a byte stream.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use bytes::{Buf, BytesMut};
use causeway_proto::derp::upgrade::ResponseHead;
use causeway_proto::websocket::{Decoder, KEY_SUFFIX, put_client_message, put_client_pong};
use data_encoding::BASE64;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::http;

/// Most bytes of one message.
const MESSAGE_LEN_MAX: usize = 32 * 1024;

/// Adapts a WebSocket to a byte stream. Each write becomes a message, and received messages are concatenated.
#[derive(Debug)]
pub(crate) struct WebSocket<Io> {
    io: Io,
    decoder: Decoder,
    /// Payload that came with the answer to the handshake.
    early: BytesMut,
    /// Encoded frames that are not written yet.
    out: BytesMut,
}

impl<Io: AsyncRead + AsyncWrite + Unpin> WebSocket<Io> {
    /// Requests an upgrade of `target`, and returns the response too. A server that declines causes [`io::ErrorKind::Unsupported`].
    pub(crate) async fn connect(mut io: Io, host: &str, target: &str) -> io::Result<(Self, ResponseHead)> {
        let key = BASE64.encode(&rand::random::<[u8; 16]>());
        let request = format!(
            "GET {target} HTTP/1.1\r\nHost: {host}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Key: {key}\r\n\
             Sec-WebSocket-Version: 13\r\n\r\n"
        );
        let (head, mut early) = http::exchange(&mut io, request.as_bytes()).await?;
        let accept = digest(&SHA1_FOR_LEGACY_USE_ONLY, format!("{key}{KEY_SUFFIX}").as_bytes());
        if head.status != 101 || head.header("Sec-WebSocket-Accept") != Some(&BASE64.encode(accept.as_ref())) {
            return Err(io::Error::new(io::ErrorKind::Unsupported, format!("HTTP status {}", head.status)));
        }
        let mut decoder = Decoder::of_server();
        let len = decoder.decode(&mut early).map_err(invalid)?;
        early.truncate(len);
        Ok((Self { io, decoder, early, out: BytesMut::new() }, head))
    }
}

fn invalid(why: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

impl<Io: AsyncWrite + Unpin> WebSocket<Io> {
    fn poll_out(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.out.is_empty() {
            let written = ready!(Pin::new(&mut self.io).poll_write(cx, &self.out))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.out.advance(written);
        }
        Poll::Ready(Ok(()))
    }
}

impl<Io: AsyncRead + AsyncWrite + Unpin> AsyncRead for WebSocket<Io> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        if !this.early.is_empty() {
            let len = this.early.len().min(buf.remaining());
            buf.put_slice(&this.early.split_to(len));
            return Poll::Ready(Ok(()));
        }
        let before = buf.filled().len();
        while buf.remaining() > 0 && this.decoder.closed().is_none() {
            ready!(Pin::new(&mut this.io).poll_read(cx, buf))?;
            if buf.filled().len() == before {
                break;
            }
            let len = this.decoder.decode(&mut buf.filled_mut()[before..]).map_err(invalid)?;
            buf.set_filled(before + len);
            if let Some(ping) = this.decoder.take_pong() {
                put_client_pong(&ping, rand::random(), &mut this.out);
                // Try to send the pong now. One task both reads and writes, so it is woken for either. An error is ignored,
                // because the next write fails again.
                if let Poll::Ready(Ok(())) = this.poll_out(cx) {
                    drop(Pin::new(&mut this.io).poll_flush(cx));
                }
            }
            if len > 0 {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<Io: AsyncWrite + Unpin> AsyncWrite for WebSocket<Io> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, payload: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_out(cx))?;
        let payload = &payload[..payload.len().min(MESSAGE_LEN_MAX)];
        put_client_message(payload, rand::random(), &mut self.out);
        // Bytes that cannot be written now stay in `out` until the next write or flush.
        if let Poll::Ready(Err(error)) = self.poll_out(cx) {
            return Poll::Ready(Err(error));
        }
        Poll::Ready(Ok(payload.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_out(cx))?;
        Pin::new(&mut self.io).poll_flush(cx)
    }

    /// Only flushes: HTTP proxies close both directions when one ends, so the payload must mark its own end.
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flush(cx)
    }
}
