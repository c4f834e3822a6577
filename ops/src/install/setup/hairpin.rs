//! Tests whether an address leads to this machine, by sending random bytes to a port that the new node will use.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use causeway_client::probe::udp_socket_to;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::time::timeout;

use super::options::{ANY, PublicPorts};
use crate::install::config::{Config, key};

const TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for each connection or datagram, because unrelated hosts send some too.
const READ_TIMEOUT: Duration = Duration::from_millis(500);

type Nonce = [u8; 16];

/// Whether a test message sent to `address` arrives at this machine. The node must not be running. Returns false behind a NAT
/// without hairpinning.
pub(super) async fn leads_here(address: IpAddr, is_proxied: bool, config: &Config) -> bool {
    let ports = PublicPorts::of(config);
    let arrival = async {
        if is_proxied {
            // The proxy has the DERP port. A CDN in front of it does not forward STUN.
            send_udp((address, ports.stun).into(), config.get(key::STUN_LISTEN).unwrap_or((ANY, ports.stun).into())).await.ok()
        } else {
            send_tcp((address, ports.derp).into(), config.get(key::DERP_LISTEN).unwrap_or((ANY, ports.derp).into())).await.ok()
        }
    };
    matches!(timeout(TIMEOUT, arrival).await, Ok(Some(())))
}

/// The addresses to try binding. As in the node, a wildcard listener falls back to IPv4.
pub(super) fn bind_addresses(listen: SocketAddr) -> Vec<SocketAddr> {
    if listen.ip().is_unspecified() { vec![listen, (Ipv4Addr::UNSPECIFIED, listen.port()).into()] } else { vec![listen] }
}

/// Sends random bytes to `to` over TCP, and returns when they have arrived at `listen`.
async fn send_tcp(to: SocketAddr, listen: SocketAddr) -> io::Result<()> {
    let listener = TcpListener::bind(&*bind_addresses(listen)).await?;
    let sent: Nonce = rand::random();
    TcpStream::connect(to).await?.write_all(&sent).await?;
    let mut received = Nonce::default();
    while received != sent {
        let (mut stream, _) = listener.accept().await?;
        drop(timeout(READ_TIMEOUT, stream.read_exact(&mut received)).await);
    }
    Ok(())
}

/// Sends random bytes to `to` over UDP, repeatedly, and returns when they have arrived at `listen`.
async fn send_udp(to: SocketAddr, listen: SocketAddr) -> io::Result<()> {
    let listener = UdpSocket::bind(&*bind_addresses(listen)).await?;
    let sender = udp_socket_to(to).await.ok_or(io::ErrorKind::NetworkUnreachable)?;
    let sent: Nonce = rand::random();
    let mut received = Nonce::default();
    while received != sent {
        sender.send(&sent).await?;
        drop(timeout(READ_TIMEOUT, listener.recv(&mut received)).await);
    }
    Ok(())
}
