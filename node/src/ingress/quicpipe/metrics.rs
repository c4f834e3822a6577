//! The `causeway_quicpipe_*` metrics.

use causeway_proto::quicpipe::Unroutable;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::verdict::Lost;
use crate::base::telemetry::labels::Reason;
use crate::dataplane::limits::connections::Refusal;

/// What happened to a datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// Forwarded to a local peer.
    Forwarded,
    /// Addressed to the relay itself.
    Relay,
    /// Dropped because the queue to the relay's endpoint, or to another node, is full.
    Busy,
    /// Not a quicpipe datagram.
    Unroutable(Unroutable),
    /// Dropped by the lookup, an access rule or a limit.
    Lost(Lost),
    /// The socket failed to send it.
    Unsent,
    /// Forwarded to the node that holds its receiver.
    ToNode,
    /// Received from another node and delivered to a local peer.
    FromNode,
    /// Sent to all nodes in search of its receiver, or received in such a search for a peer that is
    /// not here.
    Sought,
}

impl From<Unroutable> for Outcome {
    fn from(why: Unroutable) -> Self {
        Self::Unroutable(why)
    }
}

impl From<Lost> for Outcome {
    fn from(why: Lost) -> Self {
        Self::Lost(why)
    }
}

const FORWARDED: &str = "forwarded";

const OUTCOMES: [(Outcome, &str); 17] = [
    (Outcome::Forwarded, FORWARDED),
    (Outcome::Relay, "relay"),
    (Outcome::Busy, "busy"),
    (Outcome::Unroutable(Unroutable::Malformed), "malformed"),
    (Outcome::Unroutable(Unroutable::OtherIds), "other_ids"),
    (Outcome::Lost(Lost::UnknownId), "unknown_id"),
    (Outcome::Lost(Lost::Unsought), "unsought"),
    (Outcome::Lost(Lost::UnknownSource), "unknown_source"),
    (Outcome::Lost(Lost::NotAllowed), "not_allowed"),
    (Outcome::Lost(Lost::Rate), "rate"),
    (Outcome::Lost(Lost::TenantRate), "tenant_rate"),
    (Outcome::Lost(Lost::Throttled), "throttled"),
    (Outcome::Unsent, "unsent"),
    (Outcome::ToNode, "to_node"),
    (Outcome::FromNode, "from_node"),
    (Outcome::Sought, "sought"),
    (Outcome::Lost(Lost::Hops), "hops"),
];

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct OutcomeLabel {
    outcome: &'static str,
    datapath: &'static str,
}

/// The label that distinguishes forwarding in user space from XDP.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct Datapath {
    datapath: &'static str,
}

const USER: &str = "user";
const XDP: &str = "xdp";

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct AnswerLabel {
    status: u16,
}

/// The relay's metrics. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct QuicpipeMetrics {
    datagrams: Family<OutcomeLabel, Counter>,
    by_outcome: [Counter; OUTCOMES.len()],
    answers: Family<AnswerLabel, Counter>,
    refused: Family<Reason, Counter>,
    bytes: Family<Datapath, Counter>,
    bytes_here: Counter,
    /// Datagrams and bytes that XDP has forwarded.
    by_kernel: [Counter; 2],
    pub(super) registrations: Gauge,
}

impl Default for QuicpipeMetrics {
    fn default() -> Self {
        let datagrams = Family::<OutcomeLabel, Counter>::default();
        let bytes = Family::<Datapath, Counter>::default();
        let counter = |outcome, datapath| datagrams.get_or_create(&OutcomeLabel { outcome, datapath }).clone();
        let bytes_of = |datapath| bytes.get_or_create(&Datapath { datapath }).clone();
        let by_outcome = OUTCOMES.map(|(_, outcome)| counter(outcome, USER));
        let (bytes_here, by_kernel) = (bytes_of(USER), [counter(FORWARDED, XDP), bytes_of(XDP)]);
        Self {
            datagrams,
            by_outcome,
            answers: Family::default(),
            refused: Family::default(),
            bytes,
            bytes_here,
            by_kernel,
            registrations: Gauge::default(),
        }
    }
}

impl QuicpipeMetrics {
    pub(super) fn count(&self, outcome: Outcome, datagrams: usize, bytes: usize) {
        if let Some((counter, _)) = self.by_outcome.iter().zip(OUTCOMES).find(|(_, (of, _))| *of == outcome) {
            counter.inc_by(datagrams as u64);
        }
        if matches!(outcome, Outcome::Forwarded | Outcome::FromNode) {
            self.bytes_here.inc_by(bytes as u64);
        }
    }

    /// Counts traffic that XDP has forwarded.
    pub(super) fn count_kernel(&self, datagrams: u64, bytes: u64) {
        self.by_kernel[0].inc_by(datagrams);
        self.by_kernel[1].inc_by(bytes);
    }

    /// Datagram counts by outcome, including XDP.
    pub(super) fn datagrams(&self) -> impl Iterator<Item = (String, u64)> {
        self.by_outcome.iter().zip(OUTCOMES).map(|(counter, (_, outcome))| {
            let by_kernel = if outcome == FORWARDED { self.by_kernel[0].get() } else { 0 };
            (outcome.to_owned(), counter.get() + by_kernel)
        })
    }

    pub(super) fn forwarded_bytes(&self) -> u64 {
        self.bytes_here.get() + self.by_kernel[1].get()
    }

    pub(super) fn refused(&self, why: Refusal) {
        self.refused.get_or_create(&Reason { reason: why.label() }).inc();
    }

    pub(super) fn answered(&self, status: u16) {
        self.answers.get_or_create(&AnswerLabel { status }).inc();
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        let area = registry.sub_registry_with_prefix("causeway_quicpipe");
        area.register("datagrams", "Datagrams by outcome", self.datagrams.clone());
        area.register("forwarded_bytes", "Bytes forwarded between peers", self.bytes.clone());
        area.register("registrations", "Registered peers", self.registrations.clone());
        area.register("refused_connections", "Registration connections refused", self.refused.clone());
        area.register("answers", "Registration requests by response status", self.answers.clone());
    }
}
