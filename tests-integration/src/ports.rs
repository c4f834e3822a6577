//! Ports for programs that cannot be told to choose one.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU16, Ordering};

use anyhow::Context as _;

/// Below those that Linux hands out: one of these would be somebody else's now and then before the program has started.
const PORTS: Range<u16> = 24_000..32_000;

/// A port of `address` that is free for TCP and UDP, and another one at each call.
///
/// # Errors
/// There is none.
pub fn spare(address: Ipv4Addr) -> anyhow::Result<SocketAddr> {
    static NEXT: LazyLock<AtomicU16> = LazyLock::new(|| AtomicU16::new(rand::random()));
    let next = |_| SocketAddr::from((address, PORTS.start + NEXT.fetch_add(1, Ordering::Relaxed) % (PORTS.end - PORTS.start)));
    let is_free = |at: &SocketAddr| TcpListener::bind(at).is_ok() && UdpSocket::bind(at).is_ok();
    PORTS.map(next).find(is_free).with_context(|| format!("no port of {address} is free"))
}
