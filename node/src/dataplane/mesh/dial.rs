//! Connects to another node's mesh port.

use std::io;
use std::time::Duration;

use causeway_control::{Alpn, MeshStream, MeshTls, MeshTlsError, PeerIdentity};
use causeway_proto::id::NodeId;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::dataplane::pump::distance;

/// The time limit for the TCP handshake. TLS has its own.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The most unsent bytes in the kernel. The rest stay in the node's queues, which can prioritise and drop them.
const NOTSENT_LOWAT: u32 = 128 * 1024;

/// The connection closes if data stays unacknowledged for this long.
const USER_TIMEOUT: Duration = Duration::from_secs(10);

/// The idle time before TCP keepalive probes. Links send pings, but byte streams may be silent.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// Connects to `addr` (HOST:PORT) for the protocol `alpn`. Fails unless the peer is `node`.
pub(super) async fn dial(
    tls: &MeshTls,
    node: NodeId,
    addr: &str,
    alpn: Alpn,
) -> Result<(MeshStream, PeerIdentity), MeshTlsError> {
    let connect = |addr: String| async move {
        let addresses = causeway_dial::resolve_place(&addr).await?;
        let socket = timeout(CONNECT_TIMEOUT, causeway_dial::connect_any(addresses))
            .await
            .map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
        causeway_client::dialled::report(&socket);
        tune(&socket)?;
        tls.connect_over(socket, Some(node), alpn).await
    };
    tls.dial(Some(node), addr, connect).await
}

pub(super) fn tune(socket: &TcpStream) -> io::Result<()> {
    if distance::tune(socket) >= distance::NEAR {
        distance::enable_bbr(socket);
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
