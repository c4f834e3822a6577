//! What the connections of a peer run over: the relay, wherever that is now, and for first datagrams whatever carries them.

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

/// Length of the id that a client invents for whom it calls. No relay forwards by ids of this length.
pub(super) const FIRST_ID_LEN: usize = 20;
pub(super) type FirstId = [u8; FIRST_ID_LEN];

/// First datagrams of one call that wait to be carried: two are needed, and they are repeated.
const FIRST_MAX: usize = 16;

/// Who goes on sending for so long without an answer is perhaps not registered any more.
const SILENCE: Duration = Duration::from_millis(1500);

/// The socket of a peer's QUIC endpoint.
#[derive(Debug)]
pub(super) struct Way {
    inbox: Arc<Inbox>,
    /// What QUIC takes for the address of every other peer; the relay may change under it.
    alias: SocketAddr,
    relay: Mutex<SocketAddr>,
    calls: Mutex<HashMap<FirstId, mpsc::Sender<Bytes>>>,
    /// When we sent without having heard anything since: first and last.
    unanswered: Mutex<Option<(Instant, Instant)>>,
    /// Past the relay.
    pub(super) paths: Arc<Paths>,
}

/// An address as a socket bound to `own` names it: one for both families has a form of its own for IPv4.
pub(super) fn mapped(address: SocketAddr, own: SocketAddr) -> SocketAddr {
    match (address, own) {
        (SocketAddr::V4(address), SocketAddr::V6(_)) => (address.ip().to_ipv6_mapped(), address.port()).into(),
        _ => address,
    }
}

/// A call under way. Its first datagrams come here.
#[derive(Debug)]
pub(super) struct Call {
    way: Arc<Way>,
    id: FirstId,
    pub(super) first: mpsc::Receiver<Bytes>,
}

impl Drop for Call {
    fn drop(&mut self) {
        lock(&self.way.calls).remove(&self.id);
    }
}

impl Way {
    pub(super) fn new(inbox: Arc<Inbox>, relay: SocketAddr, paths: Arc<Paths>) -> Self {
        Self { inbox, alias: relay, relay: Mutex::new(relay), calls: Mutex::default(), unanswered: Mutex::default(), paths }
    }

    /// Where QUIC believes all peers are.
    pub(super) const fn alias(&self) -> SocketAddr {
        self.alias
    }

    /// From now on the relay is there.
    pub(super) fn lead_to(&self, relay: SocketAddr) {
        *lock(&self.relay) = relay;
    }

    /// Where it is.
    pub(super) fn relay(&self) -> SocketAddr {
        *lock(&self.relay)
    }

    /// Takes note of a call whose first datagrams go to `id`.
    pub(super) fn call(self: &Arc<Self>, id: FirstId) -> Call {
        let (sender, first) = mpsc::channel(FIRST_MAX);
        lock(&self.calls).insert(id, sender);
        Call { way: Arc::clone(self), id, first }
    }

    /// Takes a first datagram that somebody else sent, as if it had come by the relay.
    pub(super) fn take_first(&self, datagram: &[u8]) {
        let meta = RecvMeta { addr: self.alias, ..RecvMeta::default() };
        self.inbox.put(&Run { to: Err(Unroutable::OtherIds), bytes: datagram, each: datagram.len().max(1), meta });
    }

    /// Whether we speak and nobody answers.
    pub(super) fn is_silent(&self) -> bool {
        lock(&self.unanswered).is_some_and(|(first, last)| last.duration_since(first) >= SILENCE)
    }

    /// As our socket names it.
    pub(super) fn mapped(&self, address: SocketAddr) -> SocketAddr {
        self.inbox.local_addr().map_or(address, |own| mapped(address, own))
    }

    /// Where our socket is bound.
    pub(super) fn port(&self) -> u16 {
        self.inbox.local_addr().map_or(0, |own| own.port())
    }

    /// Sends a datagram past the relay, which may be lost.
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
            // QUIC repeats what finds no room.
            drop(call.map(|call| call.try_send(Bytes::copy_from_slice(datagram))));
        }
    }
}

impl AsyncUdpSocket for Way {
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
        // Our own address may change: the kernel knows it.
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
