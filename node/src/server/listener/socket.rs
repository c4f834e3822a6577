//! Creates and binds sockets for the configured addresses.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use rustix::io::Errno;
use socket2::{Domain, Protocol, Socket, Type};

/// Creates a socket for `address`, and returns the address to bind it to. `[::]` means all addresses of both families, and falls
/// back to `0.0.0.0` if the kernel has no IPv6.
pub(crate) fn open(address: SocketAddr, kind: Type, protocol: Protocol) -> io::Result<(Socket, SocketAddr)> {
    let open = |address| Socket::new(Domain::for_address(address), kind.nonblocking(), Some(protocol));
    match open(address) {
        Err(error) if has_no_ipv6(&error) && address.is_ipv6() && address.ip().is_unspecified() => {
            let address = SocketAddr::from((Ipv4Addr::UNSPECIFIED, address.port()));
            Ok((open(address)?, address))
        }
        socket => {
            let socket = socket?;
            if address.is_ipv6() {
                socket.set_only_v6(false)?;
            }
            Ok((socket, address))
        }
    }
}

/// Checks that `address` can be bound. Does not listen, so no client can connect.
pub(crate) fn try_bind(address: SocketAddr, kind: Type) -> io::Result<()> {
    let protocol = if kind == Type::STREAM { Protocol::TCP } else { Protocol::UDP };
    let (socket, address) = open(address, kind, protocol)?;
    if kind == Type::STREAM {
        socket.set_reuse_address(true)?;
    }
    socket.bind(&address.into())
}

/// Requests a receive buffer for the UDP socket of `listener`, and logs it if the kernel grants less.
pub(crate) fn request_receive_buffer(socket: &Socket, bytes: usize, listener: &str) -> io::Result<()> {
    socket.set_recv_buffer_size(bytes)?;
    // Linux reports twice the size that it granted.
    let granted = socket.recv_buffer_size()? / 2;
    if granted < bytes {
        tracing::info!(listener, granted, requested = bytes, "net.core.rmem_max limits the UDP buffer, so bursts may be dropped");
    }
    Ok(())
}

fn has_no_ipv6(error: &io::Error) -> bool {
    error.raw_os_error() == Some(Errno::AFNOSUPPORT.raw_os_error())
}
