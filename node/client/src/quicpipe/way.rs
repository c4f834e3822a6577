//! The virtual socket below a peer's QUIC endpoint. It sends each datagram to the current relay or over a direct path,
//! and diverts initial datagrams for delivery out of band.

use std::collections::HashMap;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use causeway_proto::quicpipe::packet::first_id;
use causeway_proto::quicpipe::{Destination, Unroutable, destination};
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::sync::mpsc;

use super::paths::Paths;
use super::socket::{Inbox, Run};
use crate::sync::lock;

/// Length of the destination id that an initiator picks for its initial datagrams. Relays do not forward ids of this
/// length.
pub(super) const FIRST_ID_LEN: usize = 20;
pub(super) type FirstId = [u8; FIRST_ID_LEN];

/// Maximum queued initial datagrams of one connection attempt. Two are needed, and they are retransmitted.
const FIRST_MAX: usize = 16;

/// A peer that sends for this long without an answer may have lost its registration.
const SILENCE: Duration = Duration::from_millis(1500);

/// The socket of a peer's QUIC endpoint.
#[derive(Debug)]
pub(super) struct RelaySocket {
    inbox: Arc<Inbox>,
    /// The address that QUIC sees for every other peer. It stays the same when the relay changes.
    alias: SocketAddr,
    relay: Mutex<SocketAddr>,
    calls: Mutex<HashMap<FirstId, mpsc::Sender<Bytes>>>,
    /// The times of the first and the last send since anything was received.
    unanswered: Mutex<Option<(Instant, Instant)>>,
    /// The direct paths.
    pub(super) paths: Arc<Paths>,
}

/// Converts an address for a socket bound to `own`. A dual-stack socket needs IPv4 addresses in their IPv4-mapped form.
pub(super) fn mapped(address: SocketAddr, own: SocketAddr) -> SocketAddr {
    match (address, own) {
        (SocketAddr::V4(address), SocketAddr::V6(_)) => (address.ip().to_ipv6_mapped(), address.port()).into(),
        _ => address,
    }
}

/// An outgoing connection attempt, with the queue of its initial datagrams.
#[derive(Debug)]
pub(super) struct Call {
    relay_socket: Arc<RelaySocket>,
    id: FirstId,
    pub(super) first: mpsc::Receiver<Bytes>,
}

impl Drop for Call {
    fn drop(&mut self) {
        lock(&self.relay_socket.calls).remove(&self.id);
    }
}

impl RelaySocket {
    pub(super) fn new(inbox: Arc<Inbox>, relay: SocketAddr, paths: Arc<Paths>) -> Self {
        Self { inbox, alias: relay, relay: Mutex::new(relay), calls: Mutex::default(), unanswered: Mutex::default(), paths }
    }

    /// The address that QUIC sees for every other peer.
    pub(super) const fn alias(&self) -> SocketAddr {
        self.alias
    }

    /// Switches to the relay at this address.
    pub(super) fn set_relay(&self, relay: SocketAddr) {
        *lock(&self.relay) = relay;
    }

    /// The address of the current relay.
    pub(super) fn relay(&self) -> SocketAddr {
        *lock(&self.relay)
    }

    /// Starts to divert the initial datagrams that are addressed to `id`.
    pub(super) fn call(self: &Arc<Self>, id: FirstId) -> Call {
        let (sender, first) = mpsc::channel(FIRST_MAX);
        lock(&self.calls).insert(id, sender);
        Call { relay_socket: Arc::clone(self), id, first }
    }

    /// Injects another peer's initial datagram as if it had come through the relay.
    pub(super) fn take_first(&self, datagram: &[u8]) {
        let meta = RecvMeta { addr: self.alias, ..RecvMeta::default() };
        self.inbox.put(&Run { to: Err(Unroutable::OtherIds), bytes: datagram, each: datagram.len().max(1), meta });
    }

    /// Whether this peer's packets are going unanswered.
    pub(super) fn is_silent(&self) -> bool {
        lock(&self.unanswered).is_some_and(|(first, last)| last.duration_since(first) >= SILENCE)
    }

    /// Converts an address to the form that the local socket needs.
    pub(super) fn mapped(&self, address: SocketAddr) -> SocketAddr {
        self.inbox.local_addr().map_or(address, |own| mapped(address, own))
    }

    /// The local port.
    pub(super) fn port(&self) -> u16 {
        self.inbox.local_addr().map_or(0, |own| own.port())
    }

    /// Sends a probe directly to `address`, ignoring errors.
    pub(super) fn probe(&self, contents: &[u8], address: SocketAddr) {
        let destination = self.mapped(address);
        drop(self.inbox.try_send(&Transmit { destination, ecn: None, contents, segment_size: None, src_ip: None }));
    }

    fn note_sent(&self) {
        let now = Instant::now();
        lock(&self.unanswered).get_or_insert((now, now)).1 = now;
    }

    fn carry(&self, datagrams: &[u8], each: usize) {
        for datagram in datagrams.chunks(each) {
            let call = first_id(datagram).and_then(|id| lock(&self.calls).get(id).cloned());
            // QUIC retransmits a datagram that a full queue drops.
            drop(call.map(|call| call.try_send(Bytes::copy_from_slice(datagram))));
        }
    }
}

impl AsyncUdpSocket for RelaySocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.inbox).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let each = transmit.segment_size.unwrap_or(transmit.contents.len()).max(1);
        let direct = match transmit.contents.chunks(each).next().map(destination) {
            Some(Ok(Destination::Peer(id))) => self.paths.of(id),
            Some(Ok(Destination::Relay)) => None,
            Some(Err(_)) | None => {
                self.carry(transmit.contents, each);
                return Ok(());
            }
        };
        self.note_sent();
        let destination = direct.unwrap_or_else(|| self.relay());
        let (contents, segment_size) = (transmit.contents, transmit.segment_size);
        // The local address may change, so the kernel chooses the source.
        self.inbox.try_send(&Transmit { destination, ecn: transmit.ecn, contents, segment_size, src_ip: None })
    }

    fn poll_recv(&self, cx: &mut Context<'_>, buffers: &mut [IoSliceMut<'_>], metas: &mut [RecvMeta]) -> Poll<io::Result<usize>> {
        let polled = self.inbox.poll_recv(cx, buffers, metas);
        if let Poll::Ready(Ok(count)) = &polled {
            *lock(&self.unanswered) = None;
            for meta in &mut metas[..*count] {
                (meta.addr, meta.dst_ip) = (self.alias, None::<IpAddr>);
            }
        }
        polled
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inbox.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.inbox.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.inbox.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.inbox.may_fragment()
    }
}
