//! Watches a distant client's socket: reports its RTT, and uses BBR while the path loses packets without being congested.
//!
//! On a path without losses, BBR's bursts would only defeat the node's packet pacing. In a buffer that other flows have filled,
//! BBR would get a fraction of their rate.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::Transport;
use crate::dataplane::pump::distance;
use crate::dataplane::pump::tcp_info::TcpInfo;

/// The number of writes between two reads of `TCP_INFO`.
const CHECK_EVERY: u8 = 32;

/// Slack in the RTT comparison, for delayed acknowledgements and jitter in the smoothed RTT.
const RTT_MARGIN: Duration = Duration::from_millis(20);

fn wants_bbr(info: &TcpInfo, uses_bbr: bool) -> bool {
    // BBR's own queue can triple the RTT while it starts.
    let factor = if uses_bbr { 3.0 } else { 1.25 };
    info.has_lost && info.round_trip <= info.min_rtt.mul_f64(factor) + RTT_MARGIN
}

pub(super) struct Distant {
    io: Transport,
    on_rtt: Box<dyn Fn(Duration) + Send>,
    /// The number of writes since the last check.
    writes: u8,
    /// The name of the congestion control that BBR has replaced.
    replaced: Option<Vec<u8>>,
}

impl Distant {
    pub(super) const fn new(io: Transport, on_rtt: Box<dyn Fn(Duration) + Send>) -> Self {
        Self { io, on_rtt, writes: 0, replaced: None }
    }

    fn note_write(&mut self) {
        self.writes = (self.writes + 1) % CHECK_EVERY;
        if self.writes == 0
            && let Some(socket) = self.io.socket()
            && let Some(info) = TcpInfo::of(socket)
        {
            (self.on_rtt)(info.round_trip);
            if !wants_bbr(&info, self.replaced.is_some()) {
                if let Some(name) = self.replaced.take() {
                    let _unchanged = SockRef::from(socket).set_tcp_congestion(&name);
                }
            } else if self.replaced.is_none() {
                self.replaced = SockRef::from(socket).tcp_congestion().ok();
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bbr_needs_a_loss_and_no_queue_of_other_flows() {
        let mut uses_bbr = false;
        for (has_lost, round_trip_ms, expected) in
            [(false, 50, false), (true, 400, false), (true, 60, true), (true, 150, true), (true, 400, false), (true, 150, false)]
        {
            let info = TcpInfo { round_trip: Duration::from_millis(round_trip_ms), min_rtt: Duration::from_millis(50), has_lost };
            uses_bbr = wants_bbr(&info, uses_bbr);
            assert_eq!(uses_bbr, expected, "{info:?}");
        }
    }
}
