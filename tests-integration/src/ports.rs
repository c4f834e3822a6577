//! Ports and networks for programs that cannot be told to choose one.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{self, UnixDatagram};

use anyhow::Context as _;

/// Below Linux's ephemeral ports, one of which another socket would occasionally take before the program has started.
const PORTS: Range<u16> = 24_000..32_000;

/// Second octets above those that `causeway demo` chooses from.
const NETWORKS: Range<u16> = 192..255;

/// A port of `address` that is free for TCP and UDP, and that no other call in any running test returns.
///
/// # Errors
/// There is none.
pub fn spare(address: Ipv4Addr) -> anyhow::Result<SocketAddr> {
    let is_free = |at: &SocketAddr| reserve("port", at.port()) && TcpListener::bind(at).is_ok() && UdpSocket::bind(at).is_ok();
    let ports = (rand::random_range(PORTS)..PORTS.end).chain(PORTS);
    ports.map(|port| SocketAddr::from((address, port))).find(is_free).with_context(|| format!("no port of {address} is free"))
}

/// A /16 of loopback addresses that no other call in any running test returns.
///
/// # Errors
/// There is none.
pub fn spare_network() -> anyhow::Result<String> {
    let mut numbers = (rand::random_range(NETWORKS)..NETWORKS.end).chain(NETWORKS);
    let number = numbers.find(|number| reserve("network", *number)).context("no loopback network is free")?;
    Ok(format!("127.{number}.0.0/16"))
}

/// Takes a lock that the kernel releases when this process exits. False if it is held.
fn reserve(kind: &str, number: u16) -> bool {
    let name = net::SocketAddr::from_abstract_name(format!("causeway-test-{kind}-{number}"));
    name.and_then(|name| UnixDatagram::bind_addr(&name)).map(std::mem::forget).is_ok()
}
