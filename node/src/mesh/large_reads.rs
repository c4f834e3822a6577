//! Reads an accepted link in large pieces, where rustls would make a system call for every 4 KiB.

use std::io::{self, BufRead as _};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use causeway_control::MeshStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::io::poll_read_buf;

const READ_LEN: usize = 64 * 1024;

pub(super) struct LargeReads {
    stream: MeshStream,
    /// Read from the socket, and not yet given to rustls.
    records: BytesMut,
}

impl LargeReads {
    pub(super) fn new(stream: MeshStream) -> Self {
        Self { stream, records: BytesMut::new() }
    }
}

impl AsyncRead for LargeReads {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { stream, records } = &mut *self;
        let MeshStream::Server(server) = stream else { return Pin::new(stream).poll_read(cx, out) };
        let ((socket, tls), room) = (server.get_mut(), out.remaining());
        while out.remaining() > 0 {
            let has_read = out.remaining() < room;
            let mut reader = tls.reader();
            match reader.fill_buf() {
                Ok([]) => break,
                Ok(plaintext) => {
                    let len = plaintext.len().min(out.remaining());
                    out.put_slice(&plaintext[..len]);
                    reader.consume(len);
                    continue;
                }
                Err(_) if has_read && records.is_empty() => break,
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Poll::Ready(Err(error)),
                Err(_) => {}
            }
            if records.is_empty() {
                records.reserve(READ_LEN);
                ready!(poll_read_buf(Pin::new(&mut *socket), cx, records))?;
            }
            // Without bytes, this tells rustls of the end of the stream.
            tls.read_tls(&mut records.reader())?;
            tls.process_new_packets().map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for LargeReads {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
