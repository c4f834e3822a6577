//! Finds ports that are free now, and that Headscale does not need after a reboot.
//!
//! No search comes near the default TCP ports of Headscale (8080, 9090, 50443) or of Prometheus and its exporters (9090 to
//! 9999).

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener, UdpSocket};
use std::path::Path;

use anyhow::Context;
use causeway_proto::headscale;

use crate::base::text;
use crate::install::host::sockets;

/// How many ports after a taken one are tried.
const PORTS_TRIED: u16 = 20;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Transport {
    Tcp,
    Udp,
}

pub(super) struct Ports {
    /// The ports in Headscale's configuration, whether or not it runs, and the ports that are already claimed.
    reserved: Vec<(Transport, u16)>,
    /// TCP ports that the installed node holds until its restart.
    released: Vec<u16>,
}

impl Ports {
    pub(super) fn of_this_machine() -> Self {
        let read = |file| headscale::Listeners::parse(&text::read(Path::new(file)).ok()?);
        let headscale = headscale::CONFIG_FILES.into_iter().find_map(read).unwrap_or_default();
        let tcp = headscale.tcp.iter().map(|address| (Transport::Tcp, address.port()));
        let udp = headscale.udp.iter().map(|address| (Transport::Udp, address.port()));
        Self { reserved: tcp.chain(udp).collect(), released: Vec::new() }
    }

    pub(super) fn released(self, released: Vec<u16>) -> Self {
        Self { released, ..self }
    }

    pub(super) fn is_reserved(&self, transport: Transport, port: u16) -> bool {
        self.reserved.contains(&(transport, port))
    }

    /// Claims `port` if no program has bound it, even if it is reserved.
    pub(super) fn insist(&mut self, transport: Transport, port: u16) -> bool {
        let bind = |address: IpAddr| match transport {
            Transport::Tcp => TcpListener::bind((address, port)).map(drop),
            Transport::Udp => UdpSocket::bind((address, port)).map(drop),
        };
        self.reserved.push((transport, port));
        if transport == Transport::Tcp && self.released.contains(&port) {
            return true;
        }
        // The machine may lack IPv6, so only `AddrInUse` counts as a failure there.
        bind(Ipv4Addr::UNSPECIFIED.into()).is_ok()
            && !bind(Ipv6Addr::UNSPECIFIED.into()).is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
    }

    /// Claims `port` if it is available.
    pub(super) fn claim(&mut self, transport: Transport, port: u16) -> bool {
        !self.is_reserved(transport, port) && self.insist(transport, port)
    }

    /// Claims the first available port from `first` on.
    pub(super) fn claim_from(&mut self, transport: Transport, first: u16) -> anyhow::Result<u16> {
        let last = first + PORTS_TRIED;
        (first..=last).find(|port| self.claim(transport, *port)).with_context(|| format!("ports {first} to {last} are all taken"))
    }
}

/// The TCP ports on which a process listens. Empty if this user may not inspect it.
pub(super) fn listened_on_by(pid: u32) -> Vec<u16> {
    let held = sockets::held_by(pid);
    let listening = sockets::tcp_sockets().filter(|socket| socket.is_listening && held.contains(&socket.inode));
    listening.map(|socket| socket.local_port).collect()
}
