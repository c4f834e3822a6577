//! Reads the leading fields of a socket's `struct tcp_info`.

use std::mem::offset_of;
use std::sync::OnceLock;
use std::time::Duration;

use libc::tcp_info;
use nix::{getsockopt_impl, sockopt_impl};
use socket2::SockRef;
use tokio::net::TcpStream;

/// Only the needed fields, which Linux 4.6 has. The structure grows with each kernel, and `nix` panics on a shorter answer.
const LEN: usize = offset_of!(tcp_info, tcpi_min_rtt) + size_of::<u32>();
const _: () = assert!(LEN <= 160);

type Beginning = [u8; LEN];
sockopt_impl!(Ask, GetOnly, libc::IPPROTO_TCP, libc::TCP_INFO, Beginning);

#[derive(Clone, Copy, Debug)]
pub(crate) struct TcpInfo {
    /// The smoothed RTT, which includes queueing and delayed acknowledgements.
    pub(crate) round_trip: Duration,
    /// The minimum RTT of the last few minutes.
    pub(crate) min_rtt: Duration,
    /// A segment has been retransmitted.
    pub(crate) has_lost: bool,
}

impl TcpInfo {
    pub(crate) fn of(socket: &TcpStream) -> Option<Self> {
        // qemu-user cuts every TCP option to four bytes. Linux pads this one to sixteen.
        static IS_CUT: OnceLock<bool> = OnceLock::new();
        if *IS_CUT.get_or_init(|| SockRef::from(socket).tcp_congestion().is_ok_and(|name| name.len() == 4)) {
            return None;
        }
        Self::read(&nix::sys::socket::getsockopt(socket, Ask).ok()?)
    }

    pub(crate) fn read(bytes: &[u8]) -> Option<Self> {
        let field = |at: usize| Some(u32::from_ne_bytes(*bytes.get(at..)?.first_chunk()?));
        let time = |at| field(at).map(|micros| Duration::from_micros(micros.into()));
        let round_trip = time(offset_of!(tcp_info, tcpi_rtt))?;
        // Before the first sample, the smoothed RTT is zero and the minimum is `u32::MAX`.
        let min_rtt = time(offset_of!(tcp_info, tcpi_min_rtt))?.min(round_trip);
        Some(Self { round_trip, min_rtt, has_lost: field(offset_of!(tcp_info, tcpi_total_retrans))? > 0 })
    }
}

/// What a connection has sent, including retransmissions and bare acknowledgements.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TcpSent {
    pub(crate) bytes: u64,
    /// Wraps around.
    pub(crate) segments: u32,
    /// Of each segment's TCP header.
    pub(crate) header_len: u64,
}

impl TcpSent {
    pub(crate) fn read(info: &[u8]) -> Option<Self> {
        const TCPI_OPT_TIMESTAMPS: u8 = 1;
        let field = |at: usize| Some(u64::from_ne_bytes(*info.get(at..)?.first_chunk()?));
        Some(Self {
            // Linux has the first since 4.19.
            bytes: field(offset_of!(tcp_info, tcpi_bytes_sent)).or_else(|| field(offset_of!(tcp_info, tcpi_bytes_acked)))?,
            segments: u32::from_ne_bytes(*info.get(offset_of!(tcp_info, tcpi_segs_out)..)?.first_chunk()?),
            header_len: if info.get(offset_of!(tcp_info, tcpi_options))? & TCPI_OPT_TIMESTAMPS == 0 { 20 } else { 32 },
        })
    }
}

/// The counters that show loss. Those of segments wrap around.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TcpDelivery {
    pub(crate) segments_out: u32,
    pub(crate) retransmitted: u32,
    pub(crate) segments_in: u32,
    pub(crate) out_of_order: u32,
    pub(crate) bytes_acked: u64,
}

impl TcpDelivery {
    pub(crate) fn read(info: &[u8]) -> Option<Self> {
        let field = |at: usize| Some(u32::from_ne_bytes(*info.get(at..)?.first_chunk()?));
        Some(Self {
            segments_out: field(offset_of!(tcp_info, tcpi_data_segs_out))?,
            retransmitted: field(offset_of!(tcp_info, tcpi_total_retrans))?,
            segments_in: field(offset_of!(tcp_info, tcpi_data_segs_in))?,
            // Linux has it since 5.4.
            out_of_order: field(offset_of!(tcp_info, tcpi_rcv_ooopack)).unwrap_or(0),
            bytes_acked: u64::from_ne_bytes(*info.get(offset_of!(tcp_info, tcpi_bytes_acked)..)?.first_chunk()?),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_near_end_that_answers_late_is_near_and_so_is_one_that_was_never_measured() {
        for (smoothed, shortest, min_rtt) in [(40_000_u32, 300_u32, 300), (0, u32::MAX, 0)] {
            let mut bytes = [0; LEN];
            bytes[68..72].copy_from_slice(&smoothed.to_ne_bytes());
            bytes[148..].copy_from_slice(&shortest.to_ne_bytes());
            assert_eq!(TcpInfo::read(&bytes).map(|info| info.min_rtt), Some(Duration::from_micros(min_rtt)));
            assert!(TcpInfo::read(&bytes[1..]).is_none());
        }
    }
}
