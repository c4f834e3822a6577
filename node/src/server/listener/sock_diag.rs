//! Queries the kernel about TCP sockets over netlink, as `ss` does (sock_diag(7)). `getsockopt` would need the sockets
//! themselves, which the TLS streams and forwarding tasks own by then.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::sockopt::{Timeout, set_socket_recv_buffer_size, set_socket_timeout};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, bind, netlink, recv, send, socket_with};

use crate::dataplane::pump::tcp_info::{TcpDelivery, TcpInfo, TcpSent};

const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const IPPROTO_TCP: u8 = 6;
/// Bit of `TCP_ESTABLISHED`.
const ESTABLISHED: u32 = 1 << 1;
/// The states from `TCP_ESTABLISHED` to `TCP_CLOSING`, except `TCP_SYN_RECV` and `TCP_TIME_WAIT`, which have no counters.
const WITH_COUNTERS: u32 = 0xffe & !(1 << 3 | 1 << 6);
const TCP_LISTEN: u8 = 10;

/// Bits of `SKNLGRP_INET_TCP_DESTROY` and `SKNLGRP_INET6_TCP_DESTROY`.
const DESTROY_GROUPS: u32 = 0b101;
/// The receive buffer, sized for many connections that close at once. `net.core.rmem_max` may lower it.
const DESTROY_QUEUE_BYTES: usize = 8 << 20;

const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// `NLM_F_REQUEST | NLM_F_DUMP`.
const REQUEST_DUMP: u16 = 0x1 | 0x300;
/// The request flag that asks for the `INET_DIAG_INFO` attribute, which holds `struct tcp_info`.
const WANT_INFO: u8 = 1 << (INET_DIAG_INFO - 1);
const INET_DIAG_INFO: u16 = 2;

const HEADER_LEN: usize = 16;
const REQUEST_LEN: usize = HEADER_LEN + 56;
/// The size of `struct inet_diag_msg`, and the offsets of its fields.
const DIAG_LEN: usize = 72;
const PORTS_AT: usize = 4;
const ADDRESSES_AT: usize = 8;
const COOKIE_AT: usize = 44;
const UID_AT: usize = 64;
const INODE_AT: usize = 68;
const ATTRIBUTE_HEADER_LEN: usize = 4;

/// Size of the read buffer. The kernel returns at most 32 KiB per read.
const BUFFER_LEN: usize = 64 * 1024;

/// The kernel answers synchronously. This timeout only keeps a fault from blocking the thread.
const ANSWER_DEADLINE: Duration = Duration::from_secs(5);

/// A TCP socket of any process in this network namespace.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Socket {
    pub(crate) cookie: u64,
    pub(crate) local: SocketAddr,
    pub(crate) remote: SocketAddr,
    pub(crate) is_listening: bool,
    pub(crate) uid: u32,
    /// The socket's inode, or 0 if no process has it open.
    pub(crate) inode: u32,
    pub(crate) sent: Option<TcpSent>,
    pub(crate) delivery: Option<TcpDelivery>,
    pub(crate) info: TcpInfo,
}

fn open() -> io::Result<OwnedFd> {
    Ok(socket_with(AddressFamily::NETLINK, SocketType::DGRAM, SocketFlags::CLOEXEC, Some(netlink::SOCK_DIAG))?)
}

/// Opens a socket for [`read_closed`]. This needs no privilege.
pub(crate) fn subscribe() -> io::Result<OwnedFd> {
    let socket = open()?;
    set_socket_recv_buffer_size(&socket, DESTROY_QUEUE_BYTES)?;
    bind(&socket, &netlink::SocketAddrNetlink::new(0, DESTROY_GROUPS))?;
    Ok(socket)
}

/// Calls `found` with the final state of the next socket that has closed, or fails with `WouldBlock`.
pub(crate) fn read_closed(subscription: &OwnedFd, mut found: impl FnMut(Socket)) -> io::Result<()> {
    let mut buffer = [0; 2048];
    match recv(subscription, &mut buffer[..], RecvFlags::DONTWAIT) {
        // The queue has overflowed, but the subscription continues.
        Err(Errno::NOBUFS) => Ok(()),
        received => take(&buffer[..received?.0], &mut found).map(drop),
    }
}

/// Calls `found` with every listener and connection. Blocks.
pub(crate) fn read_all(mut found: impl FnMut(Socket)) -> io::Result<()> {
    [AF_INET, AF_INET6].into_iter().try_for_each(|family| dump(&request(family, WITH_COUNTERS, 0), &mut found))
}

/// Calls `found` with the cookie and the state of every established connection of `listener`'s port and family. Blocks.
pub(super) fn read(listener: &SocketAddr, mut found: impl FnMut(u64, TcpInfo)) -> io::Result<()> {
    let family = if listener.is_ipv4() { AF_INET } else { AF_INET6 };
    dump(&request(family, ESTABLISHED, listener.port()), |socket| found(socket.cookie, socket.info))
}

fn dump(request: &[u8], mut found: impl FnMut(Socket)) -> io::Result<()> {
    let socket = open()?;
    set_socket_timeout(&socket, Timeout::Recv, Some(ANSWER_DEADLINE))?;
    send(&socket, request, SendFlags::empty())?;
    let mut buffer = vec![0; BUFFER_LEN];
    loop {
        let (len, sent) = recv(&socket, &mut buffer[..], RecvFlags::TRUNC)?;
        if sent > len {
            return Err(malformed());
        }
        if take(&buffer[..len], &mut found)? {
            return Ok(());
        }
    }
}

/// Builds a request for all TCP sockets of `family` in `states` with the local port `port`. Port 0 matches all ports.
fn request(family: u8, states: u32, port: u16) -> [u8; REQUEST_LEN] {
    let mut request = [0; REQUEST_LEN];
    let mut at = 0;
    let mut put = |bytes: &[u8]| {
        request[at..at + bytes.len()].copy_from_slice(bytes);
        at += bytes.len();
    };
    put(&(REQUEST_LEN as u32).to_ne_bytes());
    put(&SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    put(&REQUEST_DUMP.to_ne_bytes());
    // The sequence number and port ID are 0, because this is the socket's only request.
    put(&[0; 8]);
    put(&[family, IPPROTO_TCP, WANT_INFO, 0]);
    put(&states.to_ne_bytes());
    // The filter matches only on the local port.
    put(&port.to_be_bytes());
    request
}

/// Calls `found` for each socket in one netlink datagram. Returns true if the datagram ends the dump.
fn take(mut datagram: &[u8], found: &mut impl FnMut(Socket)) -> io::Result<bool> {
    while !datagram.is_empty() {
        let len = u32_at(datagram, 0).ok_or_else(malformed)? as usize;
        let kind = u16_at(datagram, 4).ok_or_else(malformed)?;
        let body = datagram.get(HEADER_LEN..len).ok_or_else(malformed)?;
        match kind {
            NLMSG_DONE => return Ok(true),
            NLMSG_ERROR => {
                let errno = u32_at(body, 0).ok_or_else(malformed)?.cast_signed();
                return Err(io::Error::from_raw_os_error(errno.saturating_neg()));
            }
            SOCK_DIAG_BY_FAMILY => {
                if let Some(socket) = connection(body) {
                    found(socket);
                }
            }
            _ => {}
        }
        datagram = datagram.get(aligned(len)..).unwrap_or_default();
    }
    Ok(false)
}

fn connection(body: &[u8]) -> Option<Socket> {
    let &[family, state] = body.first_chunk()?;
    let end = |nth: usize| {
        let ip = body.get(ADDRESSES_AT + 16 * nth..)?;
        let ip = if family == AF_INET { IpAddr::from(*ip.first_chunk::<4>()?) } else { IpAddr::from(*ip.first_chunk::<16>()?) };
        Some(SocketAddr::new(ip, u16::from_be(u16_at(body, PORTS_AT + 2 * nth)?)))
    };
    let cookie = u64::from(u32_at(body, COOKIE_AT)?) | u64::from(u32_at(body, COOKIE_AT + 4)?) << 32;
    let mut attributes = body.get(DIAG_LEN..)?;
    while !attributes.is_empty() {
        let len = usize::from(u16_at(attributes, 0)?);
        let value = attributes.get(ATTRIBUTE_HEADER_LEN..len)?;
        if u16_at(attributes, 2)? == INET_DIAG_INFO {
            return Some(Socket {
                cookie,
                local: end(0)?,
                remote: end(1)?,
                is_listening: state == TCP_LISTEN,
                uid: u32_at(body, UID_AT)?,
                inode: u32_at(body, INODE_AT)?,
                sent: TcpSent::read(value),
                delivery: TcpDelivery::read(value),
                info: TcpInfo::read(value)?,
            });
        }
        attributes = attributes.get(aligned(len)..).unwrap_or_default();
    }
    None
}

/// Messages and attributes begin at multiples of 4.
const fn aligned(len: usize) -> usize {
    len.next_multiple_of(4)
}

fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_ne_bytes(bytes.get(at..at + 2)?.try_into().ok()?))
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_ne_bytes(bytes.get(at..at + 4)?.try_into().ok()?))
}

fn malformed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "malformed sock_diag response from the kernel")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use proptest::prelude::*;

    use super::*;

    fn message(kind: u16, body: &[u8]) -> Vec<u8> {
        let len = u32::try_from(HEADER_LEN + body.len()).unwrap();
        let mut message = [&len.to_ne_bytes()[..], &kind.to_ne_bytes(), &[0; 10], body].concat();
        message.resize(aligned(message.len()), 0);
        message
    }

    fn diag(cookie: u64, rtt_us: u32) -> Vec<u8> {
        let mut body = vec![0; DIAG_LEN];
        let [low, high] = [cookie & 0xffff_ffff, cookie >> 32].map(|half| u32::try_from(half).unwrap());
        body[COOKIE_AT..COOKIE_AT + 4].copy_from_slice(&low.to_ne_bytes());
        body[COOKIE_AT + 4..COOKIE_AT + 8].copy_from_slice(&high.to_ne_bytes());
        // Another attribute first, of a length that must be rounded up.
        body.extend([&5_u16.to_ne_bytes()[..], &8_u16.to_ne_bytes(), &[1, 0, 0, 0]].concat());
        body.extend(
            [&156_u16.to_ne_bytes()[..], &INET_DIAG_INFO.to_ne_bytes(), &[0; 68], &rtt_us.to_ne_bytes(), &[0; 80]].concat(),
        );
        message(SOCK_DIAG_BY_FAMILY, &body)
    }

    fn all(datagram: &[u8]) -> io::Result<(Vec<(u64, Duration)>, bool)> {
        let mut all = Vec::new();
        let last = take(datagram, &mut |Socket { cookie, info, .. }| all.push((cookie, info.round_trip)))?;
        Ok((all, last))
    }

    #[test]
    fn messages_are_read_up_to_the_last_one_and_errors_are_the_kernels() {
        let (one, two) = (diag(0x1_0000_0002, 250), diag(3, 1_500_000));
        let wanted = vec![(0x1_0000_0002, Duration::from_micros(250)), (3, Duration::from_millis(1_500))];
        assert_eq!(all(&[&one[..], &two].concat()).unwrap(), (wanted.clone(), false));
        assert_eq!(all(&[&one[..], &two, &message(NLMSG_DONE, &[0; 4])].concat()).unwrap(), (wanted, true));
        let refused = message(NLMSG_ERROR, &(-13_i32).to_ne_bytes());
        assert_eq!(all(&refused).unwrap_err().kind(), io::ErrorKind::PermissionDenied);
        assert_eq!(all(&one[..one.len() - 8]).unwrap_err().kind(), io::ErrorKind::InvalidData);
    }

    proptest! {
        #[test]
        fn no_answer_panics(mut bytes in prop::collection::vec(any::<u8>(), 0..400), kind in 0_u16..22, len: u8) {
            if bytes.len() > 6 {
                // Without a plausible header, few inputs would reach the rest of the parser.
                bytes[..4].copy_from_slice(&u32::from(len).to_ne_bytes());
                bytes[4..6].copy_from_slice(&kind.to_ne_bytes());
            }
            drop(all(&bytes));
        }
    }
}
