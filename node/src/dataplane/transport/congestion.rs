//! Watches a distant client's socket: reports its RTT, and switches it to BBR after its first retransmission.
//!
//! Not earlier, because BBR holds packets back while it probes the path and releases them in bursts, which defeats the pacer.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::Transport;
use crate::dataplane::pump::distance;
use crate::dataplane::pump::tcp_info::TcpInfo;

/// The number of writes between two reads of `TCP_INFO`.
const CHECK_EVERY: u8 = 32;

pub(super) struct Distant {
    io: Transport,
    on_rtt: Box<dyn Fn(Duration) + Send>,
    /// Since the last check.
    writes: u8,
    has_lost: bool,
}

impl Distant {
    pub(super) const fn new(io: Transport, on_rtt: Box<dyn Fn(Duration) + Send>) -> Self {
        Self { io, on_rtt, writes: 0, has_lost: false }
    }

    fn note_write(&mut self) {
        self.writes = (self.writes + 1) % CHECK_EVERY;
        if self.writes == 0
            && let Some(socket) = self.io.socket()
            && let Some(info) = TcpInfo::of(socket)
        {
            (self.on_rtt)(info.round_trip);
            if info.has_lost && !self.has_lost {
                self.has_lost = true;
                distance::enable_bbr(socket);
            }
        }
    }
}

impl AsyncRead for Distant {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl AsyncWrite for Distant {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.note_write();
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
