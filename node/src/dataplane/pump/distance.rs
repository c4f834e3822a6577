//! TCP tuning for connections with a long round-trip time (RTT).

use std::io;
use std::sync::LazyLock;
use std::time::Duration;

use socket2::{Domain, SockRef, Socket, Type};
use tokio::net::TcpStream;

use super::tcp_info::TcpInfo;

/// Below this RTT no tuning is needed: data is acknowledged before a queue forms.
pub(crate) const NEAR: Duration = Duration::from_millis(4);

/// Keeps its rate after isolated losses, where loss-based algorithms halve theirs.
const CONGESTION: &str = "bbr";

/// The most unsent bytes in the kernel. The rest stay in the node's queues, which can prioritise and drop them.
const NOTSENT_LOWAT: u32 = 64 * 1024;

/// Whether the kernel lets this process choose [`CONGESTION`].
static HAS_CONGESTION: LazyLock<bool> = LazyLock::new(|| match chooses_congestion() {
    Ok(()) => {
        tracing::info!(
            congestion_control = CONGESTION,
            "selected congestion control for distant nodes, and for distant clients with packet loss"
        );
        true
    }
    Err(error) => {
        tracing::info!(%error, "{CONGESTION} is unavailable; distant connections use the kernel's default congestion control");
        false
    }
});

fn chooses_congestion() -> io::Result<()> {
    Socket::new(Domain::IPV4, Type::STREAM, None)?.set_tcp_congestion(CONGESTION.as_bytes())
}

/// Logs the congestion control that distant connections use.
pub(crate) fn log_congestion_control() {
    LazyLock::force(&HAS_CONGESTION);
}

/// Tunes a socket for its RTT, and returns that RTT, or zero if the kernel does not report it.
pub(crate) fn tune(socket: &TcpStream) -> Duration {
    let round_trip = TcpInfo::of(socket).map_or(Duration::ZERO, |info| info.min_rtt);
    if round_trip >= NEAR {
        // Only an optimisation.
        let _unchanged = SockRef::from(socket).set_tcp_notsent_lowat(NOTSENT_LOWAT);
    }
    round_trip
}

/// Switches the socket to BBR if the kernel allows it, so that isolated losses do not slow it.
pub(crate) fn enable_bbr(socket: &TcpStream) {
    if *HAS_CONGESTION {
        let _unchanged = SockRef::from(socket).set_tcp_congestion(CONGESTION.as_bytes());
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_near_end_is_known_as_such_and_left_alone() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let before = SockRef::from(&socket).tcp_congestion().unwrap();
        let round_trip = tune(&socket);
        assert!(!round_trip.is_zero() && round_trip < NEAR, "{round_trip:?}");
        assert_eq!(SockRef::from(&socket).tcp_congestion().unwrap(), before);
        assert_eq!(SockRef::from(&socket).tcp_notsent_lowat().unwrap(), 0);
    }
}
