//! Counts the node's egress, and throttles it once the budget is spent.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use causeway_proto::key::NodePublic;
use causeway_proto::packet::{Class, ClientPacket};
use prometheus_client::metrics::counter::Counter;

use crate::dataplane::limits::bucket::Rate;
use crate::dataplane::limits::buckets::Buckets;
use crate::dataplane::limits::shared_rate::SharedRate;

/// Disco packets and handshakes of one sender that bypass the throttle. Clients choose what their packets look like, so further
/// and longer ones count as data.
const EXEMPT_PACKETS: Rate = Rate { per_second: 20, burst: 500 };
const EXEMPT_LEN_MAX: usize = 1_500;

#[derive(Debug)]
pub(crate) struct Egress {
    /// Payload of all protocols but DERP, whose packet accounting counts it already.
    bytes: AtomicU64,
    /// Payload of probes, which the packet accounting counts and the budget does not.
    probe_bytes: AtomicU64,
    pub(super) throttle: SharedRate,
    exempt: Buckets<NodePublic>,
    pub(super) dropped: Counter,
}

impl Default for Egress {
    fn default() -> Self {
        let exempt = Buckets::new(EXEMPT_PACKETS);
        Self {
            bytes: AtomicU64::new(0),
            probe_bytes: AtomicU64::new(0),
            throttle: SharedRate::default(),
            exempt,
            dropped: Counter::default(),
        }
    }
}

impl Egress {
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn probe_bytes(&self) -> u64 {
        self.probe_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn count_probe(&self, bytes: u64) {
        self.probe_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn is_throttled(&self) -> bool {
        self.throttle.is_limited()
    }

    /// Counts bytes that bypass the throttle.
    pub(crate) fn count(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Counts bytes of a stream, and returns how long it must pause.
    pub(crate) fn spend(&self, bytes: u64, now: Instant) -> Duration {
        self.count(bytes);
        self.throttle.spend(bytes, now)
    }

    /// Counts a batch of datagrams, or returns false if they must be dropped.
    pub(crate) fn admits_datagrams(&self, datagrams: u64, bytes: u64, now: Instant) -> bool {
        let is_admitted = self.throttle.admits(bytes, now);
        if is_admitted {
            self.count(bytes);
        } else {
            self.dropped.inc_by(datagrams);
        }
        is_admitted
    }

    /// Whether a DERP packet may be sent. Data is dropped rather than delayed, because disco would wait behind it.
    pub(crate) fn admits_packet(&self, ClientPacket { src, payload, .. }: &ClientPacket, now: impl FnOnce() -> Instant) -> bool {
        if !self.is_throttled() {
            return true;
        }
        let now = now();
        let is_exempt = payload.class() == Class::Liveness && payload.len() <= EXEMPT_LEN_MAX && self.exempt.take(*src, now);
        let is_admitted = is_exempt || self.throttle.admits(payload.len() as u64, now);
        if !is_admitted {
            self.dropped.inc();
        }
        is_admitted
    }
}
