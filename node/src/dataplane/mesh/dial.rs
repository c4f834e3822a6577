//! Connects to another node's mesh port.

use std::io;
use std::time::Duration;

use causeway_control::{Alpn, MeshStream, MeshTls, MeshTlsError, PeerIdentity};
use causeway_proto::id::NodeId;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::dataplane::pump::distance;

/// Time for a TCP connection; TLS has its own.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Unsent bytes the kernel holds: what waits longer waits with us, where order and dropping are ours.
const NOTSENT_LOWAT: u32 = 128 * 1024;

/// Unacknowledged bytes for so long end the connection.
const USER_TIMEOUT: Duration = Duration::from_secs(10);

/// Idle time before TCP asks whether the other machine lives: links ping, byte streams may be silent.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// Connects to `node` at `addr` (HOST:PORT) to speak `alpn`. Nobody else may answer there.
pub(super) async fn dial(
    tls: &MeshTls,
    node: NodeId,
    addr: &str,
    alpn: Alpn,
) -> Result<(MeshStream, PeerIdentity), MeshTlsError> {
    let socket =
        timeout(CONNECT_TIMEOUT, TcpStream::connect(addr)).await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
    tune(&socket)?;
    tls.connect_over(socket, Some(node), alpn).await
}

fn tune(socket: &TcpStream) -> io::Result<()> {
    if distance::fit(socket) >= distance::NEAR {
        distance::bear_losses(socket);
    }
    socket.set_nodelay(true)?;
    let socket = SockRef::from(socket);
    socket.set_tcp_notsent_lowat(NOTSENT_LOWAT)?;
    socket.set_tcp_user_timeout(Some(USER_TIMEOUT))?;
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_machine_that_dies_silently_ends_its_connections_busy_or_idle() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let dialled = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        tune(&dialled).unwrap();
        let socket = SockRef::from(&dialled);
        assert_eq!(socket.tcp_user_timeout().unwrap(), Some(USER_TIMEOUT));
        assert!(socket.keepalive().unwrap() && socket.tcp_keepalive_time().unwrap() == KEEPALIVE);
    }
}
