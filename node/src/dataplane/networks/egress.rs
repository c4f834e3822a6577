//! Counts the node's egress, and throttles it once the budget is spent.

use std::hash::{BuildHasher, Hash, RandomState};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use causeway_client::quicpipe::socket::SendObserver;
use causeway_proto::key::NodePublic;
use causeway_proto::network::NetworkId;
use causeway_proto::packet::{Class, ClientPacket};
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;

use super::Meter;
use super::throttle::Throttle;
use crate::dataplane::limits::bucket::Rate;
use crate::dataplane::limits::buckets::Buckets;

/// The rate of disco packets and handshakes per sender that bypass the throttle, and their maximum length. Clients can disguise
/// data as such packets, so anything beyond these limits counts as data.
const EXEMPT_PACKETS: Rate = Rate { per_second: 20, burst: 500 };
const EXEMPT_LEN_MAX: usize = 1_500;

/// What the throttle charges for headers: Ethernet, IPv4 and UDP for a datagram; Ethernet, IPv4, TCP and TLS for each segment of
/// a stream; and the same plus DERP for a packet.
const DATAGRAM_OVERHEAD: u64 = 42;
const SEGMENT_OVERHEAD: u64 = 88;
const PACKET_OVERHEAD: u64 = SEGMENT_OVERHEAD + 37;
const SEGMENT_LEN: u64 = 1_448;

const UDP_HEADER_LEN: u64 = 8;

/// The length of the Ethernet and IP headers of a packet to `ip`.
pub(crate) const fn frame_header_len(ip: IpAddr) -> u64 {
    14 + if ip.to_canonical().is_ipv4() { 20 } else { 40 }
}

/// The bytes of the UDP datagrams that the node has sent, with their headers. The kernel does not count them by socket.
#[derive(Debug, Default)]
pub(crate) struct Datagrams(AtomicU64);

impl Datagrams {
    /// Counts datagrams with `bytes` of payload in all, which went in equal parts to the address families of `to`.
    pub(crate) fn count(&self, to: &[IpAddr], datagrams: u64, bytes: u64) {
        let mean = to.iter().copied().map(frame_header_len).sum::<u64>().checked_div(to.len() as u64);
        let header_len = mean.unwrap_or(frame_header_len(Ipv4Addr::UNSPECIFIED.into())) + UDP_HEADER_LEN;
        self.0.fetch_add(bytes + datagrams * header_len, Ordering::Relaxed);
    }
}

impl SendObserver for Datagrams {
    fn sent(&self, to: SocketAddr, datagrams: u64, bytes: u64) {
        self.count(&[to.ip()], datagrams, bytes);
    }
}

#[derive(Debug)]
pub(crate) struct Egress {
    pub(crate) datagrams: Arc<Datagrams>,
    /// The payload bytes of tunnel streams. DERP payload is in the packet accounting.
    stream_bytes: AtomicU64,
    /// Payload of probes, which the packet accounting counts although no client sent it.
    probe_bytes: AtomicU64,
    /// Lets the packet path skip the lock while there is no throttle.
    is_throttled: AtomicBool,
    throttle: Mutex<Option<Throttle>>,
    senders: RandomState,
    exempt: Buckets<NodePublic>,
    pub(super) dropped: Counter,
}

impl Default for Egress {
    fn default() -> Self {
        let exempt = Buckets::new(EXEMPT_PACKETS);
        Self {
            datagrams: Arc::default(),
            stream_bytes: AtomicU64::new(0),
            probe_bytes: AtomicU64::new(0),
            is_throttled: AtomicBool::new(false),
            throttle: Mutex::default(),
            senders: RandomState::new(),
            exempt,
            dropped: Counter::default(),
        }
    }
}

impl Egress {
    pub(crate) fn datagram_bytes(&self) -> u64 {
        self.datagrams.0.load(Ordering::Relaxed)
    }

    pub(crate) fn stream_bytes(&self) -> u64 {
        self.stream_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn probe_bytes(&self) -> u64 {
        self.probe_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn count_probe(&self, bytes: u64) {
        self.probe_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn is_throttled(&self) -> bool {
        self.is_throttled.load(Ordering::Relaxed)
    }

    /// Sets the throttle's rate. 0 lifts the throttle.
    pub(super) fn set_throttle(&self, bytes_per_second: u64, now: Instant) {
        *self.throttle.lock() = Throttle::new(bytes_per_second, now);
        self.is_throttled.store(bytes_per_second > 0, Ordering::Relaxed);
    }

    /// Calls `apply` with the throttle and the hash of `sender`. Returns `None` if the node is not throttled.
    fn with_throttle<T>(&self, sender: impl Hash, apply: impl FnOnce(&mut Throttle, u64) -> T) -> Option<T> {
        let sender = self.is_throttled().then(|| self.senders.hash_one(sender))?;
        self.throttle.lock().as_mut().map(|throttle| apply(throttle, sender))
    }

    /// Counts bytes of a stream, and returns how long it must pause. All streams without a meter count as one sender.
    pub(crate) fn spend(&self, meter: Option<&Meter>, bytes: u64, now: Instant) -> Duration {
        self.stream_bytes.fetch_add(bytes, Ordering::Relaxed);
        let spend = |throttle: &mut Throttle, sender| {
            let network = meter.map_or(NetworkId::DEFAULT, |meter| meter.network.id);
            throttle.spend(network, sender, bytes + bytes.div_ceil(SEGMENT_LEN) * SEGMENT_OVERHEAD, now)
        };
        self.with_throttle(meter.map(|meter| &meter.client), spend).unwrap_or_default()
    }

    /// Whether a batch of datagrams may be sent.
    pub(crate) fn admits_datagrams(&self, meter: &Meter, datagrams: u64, bytes: u64, now: Instant) -> bool {
        self.admits(meter.network.id, &meter.client, datagrams, bytes + datagrams * DATAGRAM_OVERHEAD, now)
    }

    fn admits(&self, network: NetworkId, sender: impl Hash, packets: u64, bytes: u64, now: Instant) -> bool {
        let is_admitted =
            self.with_throttle(sender, |throttle, sender| throttle.admits(network, sender, bytes, now)) != Some(false);
        if !is_admitted {
            self.dropped.inc_by(packets);
        }
        is_admitted
    }

    /// How long until [`Self::admits_packet`] accepts data from `src`.
    pub(crate) fn wait(&self, network: NetworkId, src: &NodePublic, now: Instant) -> Duration {
        self.with_throttle(src, |throttle, sender| throttle.wait(network, sender, now)).unwrap_or_default()
    }

    /// Whether a DERP packet may be sent now.
    pub(crate) fn admits_packet(&self, ClientPacket { src, payload, .. }: &ClientPacket, now: impl FnOnce() -> Instant) -> bool {
        if !self.is_throttled() {
            return true;
        }
        let now = now();
        let is_exempt = payload.class() == Class::Liveness && payload.len() <= EXEMPT_LEN_MAX && self.exempt.take(*src, now);
        is_exempt || self.admits(payload.network(), src, 1, payload.len() as u64 + PACKET_OVERHEAD, now)
    }
}
