//! A client's byte stream whose traffic is counted and limited.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

use super::{Direction, Meter};

#[derive(Debug)]
pub(crate) struct Metered<S> {
    stream: S,
    meter: Arc<Meter>,
    /// The current pause in each [`Direction`].
    pauses: [Option<Pin<Box<Sleep>>>; 2],
}

impl<S> Metered<S> {
    pub(crate) const fn new(stream: S, meter: Arc<Meter>) -> Self {
        Self { stream, meter, pauses: [None, None] }
    }

    fn poll_pause(&mut self, direction: Direction, cx: &mut Context<'_>) -> Poll<()> {
        if let Some(pause) = &mut self.pauses[direction as usize] {
            ready!(pause.as_mut().poll(cx));
            self.pauses[direction as usize] = None;
        }
        Poll::Ready(())
    }

    fn spend(&mut self, direction: Direction, bytes: usize) {
        let pause = self.meter.spend(direction, bytes as u64, Instant::now().into_std());
        self.pauses[direction as usize] = (!pause.is_zero()).then(|| Box::pin(sleep(pause)));
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Metered<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_pause(Direction::Sent, cx));
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
        self.spend(Direction::Sent, buf.filled().len() - before);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Metered<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_pause(Direction::Received, cx));
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, bytes))?;
        self.spend(Direction::Received, written);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
