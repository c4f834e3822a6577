//! Switches a distant client's socket to BBR after its first retransmission.
//!
//! Not earlier, because BBR holds packets back while it probes the path and releases them in bursts, which defeats the pacer.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::Transport;
use crate::dataplane::pump::distance;
use crate::dataplane::pump::tcp_info::TcpInfo;

/// The number of writes between two reads of `TCP_INFO`.
const CHECK_EVERY: u8 = 32;

pub(super) struct Distant {
    io: Transport,
    /// Writes until the next check, or `None` once a loss has been seen.
    check_in: Option<u8>,
}

impl Distant {
    pub(super) const fn new(io: Transport) -> Self {
        Self { io, check_in: Some(CHECK_EVERY) }
    }

    fn note_write(&mut self) {
        self.check_in = match (self.check_in, self.io.socket()) {
            (Some(0), Some(socket)) if TcpInfo::of(socket).is_some_and(|info| info.has_lost) => {
                distance::enable_bbr(socket);
                None
            }
            (Some(0), _) => Some(CHECK_EVERY),
            (writes, _) => writes.map(|writes| writes - 1),
        };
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
