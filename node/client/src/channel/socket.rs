//! The local TCP connection of a tunnel stream. A close or reset is delayed until the data written before it has been sent.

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

/// How long a reset is delayed at most, so that the local program can read the data that precedes it.
pub(super) const LINGER_MAX: Duration = Duration::from_secs(600);

/// How long the local program's writes are discarded during that delay. The limit is needed because the program may never read.
const DISCARD_MAX: Duration = Duration::from_secs(20);

/// The delay between the last data and a reset, because many programs do not read a reply once a write has failed.
///
/// Only Linux reports when the data has been sent, so on other systems the delay must also cover the sending.
const RESET_DELAY: Duration = Duration::from_millis(if cfg!(target_os = "linux") { 100 } else { 1000 });

/// A connection that is reset when it is dropped, unless its output is complete.
pub(super) struct Socket<'a> {
    stream: &'a TcpStream,
    /// Set when a write has seen a reset. The kernel reports a reset only once, so later reads would end as if the input were
    /// complete.
    is_input_cut: AtomicBool,
    output_complete: CancellationToken,
}

impl<'a> Socket<'a> {
    pub(super) fn new(stream: &'a TcpStream) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        stream.set_zero_linger()?;
        Ok(Self { stream, is_input_cut: AtomicBool::new(false), output_complete: CancellationToken::new() })
    }

    /// Sends the FIN once the output is complete and sent. Never returns.
    ///
    /// An earlier FIN would make [`all_sent`] return while data is still queued.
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
        // Wait first: if all output is sent within this time, the reset makes the program's blocked write fail, as it should.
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
    // Wait on a duplicate, because tokio has cached the readiness of the original descriptor.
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

    /// Marks the output as complete, and turns off the reset on close.
    ///
    /// The tunnel's peer is about to get its acknowledgement, so the kernel must deliver the remaining data even if this process
    /// exits.
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.output_complete.cancel();
        Poll::Ready(SockRef::from(self.stream).set_linger(None))
    }
}
