//! Resolves a node's addresses, and checks that its DERP port answers on each.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use causeway_proto::checks::Code;
use causeway_proto::derpmap::{Node, NodeAddress};
use futures::future::join_all;
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{Instant, timeout};

use super::{Check, STEP_TIMEOUT, Step};
use crate::dial::choose;

/// The addresses of `node` that a client tries.
pub async fn resolve(node: &Node) -> (Check, Vec<IpAddr>) {
    let uses_dns = node.ipv4() == NodeAddress::Dns || node.ipv6() == NodeAddress::Dns;
    let found = if uses_dns { within_time(causeway_dial::resolve(&node.host_name, 0)).await } else { Ok(Vec::new()) };
    let in_dns = found.as_deref().unwrap_or_default();
    let families = [choose(node.ipv4(), 0, in_dns, SocketAddr::is_ipv4), choose(node.ipv6(), 0, in_dns, SocketAddr::is_ipv6)];
    let addresses: Vec<IpAddr> = families.iter().flatten().map(SocketAddr::ip).collect();
    let check = match found {
        Err(error) if addresses.is_empty() => Step::Dns.found(Code::DnsNoAddress, error),
        _ if addresses.is_empty() => Step::Dns.found(Code::DnsNoAddress, "none in an address family that the map allows"),
        _ => Step::Dns.ok(addresses.iter().map(IpAddr::to_string).collect::<Vec<_>>().join(", ")),
    };
    (check, addresses)
}

/// A socket that is connected to `server`, or `None` if this machine has no route there. Sends nothing.
pub async fn udp_socket_to(server: SocketAddr) -> Option<UdpSocket> {
    let any = if server.is_ipv4() { IpAddr::from(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await.ok()?;
    socket.connect(server).await.ok().map(|()| socket)
}

/// Whether `address` is one of this machine's. Sends nothing.
#[must_use]
pub fn is_own_address(address: IpAddr) -> bool {
    address.is_loopback() || std::net::UdpSocket::bind((address, 0)).is_ok()
}

/// Tries every address that this machine has a route to.
pub async fn check_port(addresses: &[IpAddr], port: u16) -> Check {
    let attempt = async |ip: &IpAddr| {
        let server = SocketAddr::new(*ip, port);
        udp_socket_to(server).await?;
        let started = Instant::now();
        Some((server, within_time(TcpStream::connect(server)).await.inspect(crate::dialled::report).map(|_| started.elapsed())))
    };
    let attempts: Vec<(SocketAddr, io::Result<Duration>)> =
        join_all(addresses.iter().map(attempt)).await.into_iter().flatten().collect();
    let answered = attempts.iter().find_map(|(server, result)| Some((server, *result.as_ref().ok()?)));
    let failed = attempts.iter().find_map(|(server, result)| Some((server, result.as_ref().err()?)));
    match (answered, failed) {
        (Some((server, rtt)), None) => Step::Port.ok_in(rtt, server),
        (Some(_), Some((server, error))) => Step::Port.found(Code::AddressUnreachable, format_args!("{server}: {error}")),
        (None, Some((server, error))) => Step::Port.found(classify(error), format_args!("{server}: {error}")),
        (None, None) => Step::Port.found(Code::PortUnreachable, "this machine has no route to any of its addresses"),
    }
}

/// Why a TCP connection failed.
pub(super) fn classify(error: &io::Error) -> Code {
    if error.kind() == ErrorKind::ConnectionRefused { Code::PortRefused } else { Code::PortUnreachable }
}

pub(super) async fn within_time<T>(step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(STEP_TIMEOUT, step)
        .await
        .unwrap_or_else(|_| Err(io::Error::new(ErrorKind::TimedOut, format!("no answer within {STEP_TIMEOUT:?}"))))
}
