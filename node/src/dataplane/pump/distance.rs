//! What the kernel is to do about a long way to the other end of a connection.

use std::io;
use std::sync::LazyLock;
use std::time::Duration;

use socket2::{Domain, SockRef, Socket, Type};
use tokio::net::TcpStream;

use super::tcp_info::TcpInfo;

/// Nearer ends need nothing: what they are sent is acknowledged before a queue has formed.
pub(crate) const NEAR: Duration = Duration::from_millis(4);

/// Keeps its speed when single packets are lost, where others halve theirs.
const CONGESTION: &str = "bbr";

/// Unsent bytes that the kernel holds: what waits longer waits with us, where order and dropping are ours.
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

/// Says in the log what is done for distant connections.
pub(crate) fn announce() {
    LazyLock::force(&HAS_CONGESTION);
}

/// Makes a connection fit for the way that it has, and says how long that takes, there and back; zero if the kernel does not say.
pub(crate) fn fit(socket: &TcpStream) -> Duration {
    let round_trip = TcpInfo::of(socket).map_or(Duration::ZERO, |info| info.distance);
    if round_trip >= NEAR {
        // It is only better.
        let _unchanged = SockRef::from(socket).set_tcp_notsent_lowat(NOTSENT_LOWAT);
    }
    round_trip
}

/// From now on single losses do not slow the connection, where the kernel allows it.
pub(crate) fn bear_losses(socket: &TcpStream) {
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
        let round_trip = fit(&socket);
        assert!(!round_trip.is_zero() && round_trip < NEAR, "{round_trip:?}");
        assert_eq!(SockRef::from(&socket).tcp_congestion().unwrap(), before);
        assert_eq!(SockRef::from(&socket).tcp_notsent_lowat().unwrap(), 0);
    }
}
