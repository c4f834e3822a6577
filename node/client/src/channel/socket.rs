//! The TCP connection at the local end of a stream. Its close or reset follows the data that was written to it.

use std::future::pending;
use std::io;
use std::net::Shutdown;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

/// How long the data that precedes a reset may wait for its reader.
pub(super) const LINGER_MAX: Duration = Duration::from_secs(600);

/// How long that reader may keep writing meanwhile. It may never read.
const DISCARD_MAX: Duration = Duration::from_secs(20);

/// The time between the last data and a reset: many programs do not read a reply once a write has failed. Only Linux reports
/// when the data has been sent, so elsewhere this must cover that too.
const RESET_DELAY: Duration = Duration::from_millis(if cfg!(target_os = "linux") { 100 } else { 1000 });

/// A connection that is reset when it is dropped, unless its output is complete.
pub(super) struct Socket<'a> {
    stream: &'a TcpStream,
    /// The kernel reports a reset only once. After a write has seen it, reads end as if the input were complete.
    is_input_cut: AtomicBool,
    output_complete: CancellationToken,
}

impl<'a> Socket<'a> {
    pub(super) fn new(stream: &'a TcpStream) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        stream.set_zero_linger()?;
        Ok(Self { stream, is_input_cut: AtomicBool::new(false), output_complete: CancellationToken::new() })
    }

    /// Sends the FIN once the output is complete and sent: a queued FIN would defeat [`all_sent`]. Never returns.
    pub(super) async fn half_close_when_sent<T>(&self) -> T {
        self.output_complete.cancelled().await;
        drop(all_sent(self.stream).await);
        self.half_close_if_complete();
        pending().await
    }

    pub(super) fn half_close_if_complete(&self) {
        if self.output_complete.is_cancelled() {
            // Fails only if the connection has already ended.
            drop(SockRef::from(self.stream).shutdown(Shutdown::Write));
        }
    }

    /// Waits until a reset no longer destroys what was written.
    pub(super) async fn linger(&self) {
        tokio::select! {
            _ = all_sent(self.stream) => {}
            () = self.discard_input() => {}
            () = sleep(LINGER_MAX) => {}
        }
        self.half_close_if_complete();
        sleep(RESET_DELAY).await;
    }

    /// Unblocks a program that reads only after it has written everything. Returns if that takes too long.
    async fn discard_input(mut self: &Self) {
        // If the output is sent by then, the blocked write fails, as it should.
        sleep(RESET_DELAY).await;
        let deadline = Instant::now() + DISCARD_MAX;
        let mut buffer = vec![0; 32 * 1024];
        while let Ok(1..) = self.read(&mut buffer).await {
            if Instant::now() >= deadline {
                return;
            }
        }
        pending().await
    }
}

/// Waits until the kernel has sent all that was written, or the socket is closed for writing.
#[cfg(target_os = "linux")]
async fn all_sent(stream: &TcpStream) -> io::Result<()> {
    let socket = SockRef::from(stream);
    socket.set_tcp_notsent_lowat(1)?;
    // Tokio has cached the readiness of the original descriptor.
    TcpStream::from_std(socket.try_clone()?.into())?.writable().await
}

#[cfg(not(target_os = "linux"))]
fn all_sent(_: &TcpStream) -> impl Future<Output = io::Result<()>> {
    std::future::ready(Err(io::ErrorKind::Unsupported.into()))
}

impl AsyncRead for &Socket<'_> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        loop {
            ready!(self.stream.poll_read_ready(cx))?;
            match self.stream.try_read_buf(buf) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Ok(0) if self.is_input_cut.load(Ordering::Relaxed) => {
                    return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
                }
                read => return Poll::Ready(read.map(drop)),
            }
        }
    }
}

impl AsyncWrite for &Socket<'_> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.stream.poll_write_ready(cx))?;
            match self.stream.try_write(data) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                // A broken pipe means that a FIN came before the reset, or that a read reports the reset.
                Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
                    self.is_input_cut.store(true, Ordering::Relaxed);
                    return Poll::Ready(Err(error));
                }
                written => return Poll::Ready(written),
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// The peer is about to get its acknowledgement, so the kernel must deliver the rest even if this process exits.
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.output_complete.cancel();
        Poll::Ready(SockRef::from(self.stream).set_linger(None))
    }
}
