#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::{Bytes, BytesMut};
use causeway_proto::id::NodeId;
use causeway_proto::key::NodePublic;
use causeway_proto::packet::{Path, Payload, Route};
use causeway_proto::presence::Rank;
use opentelemetry::trace::{Status, TracerProvider};
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{SdkTracerProvider, SpanData, SpanExporter};
use parking_lot::Mutex;
use tracing::subscriber::DefaultGuard;
use tracing_subscriber::layer::SubscriberExt;

use super::*;
use crate::base::telemetry::traces::SPANS_MAX;
use crate::dataplane::forward::{DropReason, Neighbour, PacketTaker};
use crate::dataplane::pump::queues::QueueLimits;
use crate::dataplane::router::RouterParts;
use crate::testing::{LoneNode, NoLinks, connect};

const PARENT: TraceContext = TraceContext { trace_id: [1; 16], span_id: [2; 8] };

#[derive(Debug, Clone, Default)]
struct Exported(Arc<Mutex<Vec<SpanData>>>);

impl SpanExporter for Exported {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        self.0.lock().extend(batch);
        Ok(())
    }
}

impl Exported {
    fn on_this_thread() -> (Self, DefaultGuard) {
        let exported = Self::default();
        let provider = SdkTracerProvider::builder().with_simple_exporter(exported.clone()).build();
        let layer = tracing_opentelemetry::layer().with_tracer(provider.tracer("test"));
        (exported, tracing::subscriber::set_default(tracing_subscriber::registry().with(layer)))
    }

    /// The number of spans with each value of an attribute.
    fn count_by(&self, name: &str) -> BTreeMap<String, u64> {
        let mut counts = BTreeMap::new();
        for attribute in self.0.lock().iter().flat_map(|span| &span.attributes).filter(|found| found.key.as_str() == name) {
            *counts.entry(attribute.value.to_string()).or_default() += 1;
        }
        counts
    }
}

fn router(node: &LoneNode, sampler: Sampler) -> Arc<Router> {
    Router::new(RouterParts {
        own: node.id,
        registry: Arc::clone(&node.registry),
        view: Arc::clone(&node.view),
        links: Arc::new(NoLinks),
        derpers: Arc::clone(&node.derpers),
        accounting: Arc::clone(&node.pump.accounting),
        sampler,
    })
}

fn key(byte: u8) -> NodePublic {
    NodePublic::from_bytes([byte; 32])
}

fn packet(dst: NodePublic) -> ClientPacket {
    ClientPacket { src: key(1), dst, payload: Payload::new(Bytes::from_static(b"data")) }
}

fn from_link(target: NodeId, visited: NodeId, trace: Option<TraceContext>) -> Arrival {
    let (mut path, rank_used) = (Path::default(), Rank { clock_us: 1, node: target });
    path.push(visited).unwrap();
    Arrival::Link(Route { origin: visited, target, rank_used, redirects: 0, path, from_derper: false, trace })
}

#[tokio::test]
async fn each_dropped_packet_has_one_failed_span_with_the_reason_of_the_metric() {
    let ((exported, _guard), node) = (Exported::on_this_thread(), LoneNode::default());
    let router = router(&node, || true);
    let unroutable = [
        Arrival::Client,
        Arrival::Derper,
        from_link(node.id, NodeId(2), Some(PARENT)),
        from_link(NodeId(3), NodeId(2), Some(PARENT)),
        from_link(NodeId(3), node.id, Some(PARENT)),
    ];
    for arrival in &unroutable {
        router.route(arrival, packet(key(9))).unwrap_err();
    }
    let mut unrouted = packet(key(9));
    router.trace_unrouted(&mut unrouted, "a test");
    node.pump.accounting.dropped(DropReason::SenderBacklog, &unrouted.payload);

    // A queue overflows. Its packets are then routed again, and their connection closes.
    let (registration, sent) = (connect(&node.registry, key(2)), QueueLimits::CLIENT.data + 10);
    (0..sent).for_each(|_| router.route(&Arrival::Client, packet(key(2))).unwrap());
    registration.connection().outbox().take_back().into_iter().for_each(|held| router.take(held));
    assert_eq!(exported.0.lock().len(), 6 + 10, "a queued packet has no outcome yet");
    registration.connection().outbox().close();

    let totals = node.pump.accounting.totals();
    let counted = totals.drops().map(|(reason, tally)| (reason.to_owned(), tally.packets())).filter(|(_, count)| *count > 0);
    let reasons = exported.count_by("reason");
    assert_eq!((reasons.len(), &reasons), (8, &counted.collect()));
    assert_eq!(exported.count_by("why").values().sum::<u64>(), 6 + sent as u64);
    assert!(exported.0.lock().iter().all(|span| matches!(span.status, Status::Error { .. })));
}

#[tokio::test]
async fn a_span_that_finds_no_slot_claims_no_outcome() {
    let ((exported, _guard), node) = (Exported::on_this_thread(), LoneNode::default());
    let accounting = &node.pump.accounting;
    let open = || {
        let mut packet = packet(key(2));
        accounting.spans().record(&mut packet, "origin", None, Step::default()).unwrap();
        packet
    };
    let packets: Vec<_> = (0..=SPANS_MAX).map(|_| open()).collect();
    packets.iter().for_each(|packet| accounting.delivered_probe(&packet.payload));
    accounting.delivered_probe(&open().payload);
    let expected = [("delivered".to_owned(), SPANS_MAX as u64 + 1), ("unknown".to_owned(), 1)];
    assert_eq!(exported.count_by("outcome"), expected.into());
    assert_eq!(exported.count_by("to").keys().collect::<Vec<_>>(), [Neighbour::Client.label()]);
}

#[test]
fn a_burst_ends_with_the_packet_that_is_sampled() {
    static CALLS: AtomicUsize = AtomicUsize::new(0);
    let every_fifth = || CALLS.fetch_add(1, Ordering::Relaxed) % 5 == 4;
    let sampled = |sampler: Sampler| {
        let mut buffer = BytesMut::zeroed(9);
        let mut tail = BurstTail::of(&Payload::new(Bytes::from_static(&[0])), &[], &mut buffer);
        (samples(sampler, &mut tail), 1 + tail.len())
    };
    assert_eq!([sampled(|| true), sampled(every_fifth), sampled(|| false)], [(true, 1), (true, 5), (false, 10)]);
}

#[tokio::test]
async fn only_an_origin_starts_a_trace_and_a_node_without_exporter_passes_it_on() {
    let node = LoneNode::default();
    let trace = |sampler: Sampler, role: Role, parent: Option<TraceContext>| {
        let (decision, arrival) = (Decision { role, action: Action::Deliver, why: "" }, from_link(NodeId(3), NodeId(2), parent));
        router(&node, sampler).trace(&decision, &arrival, &mut packet(key(2)), &mut BurstTail::default())
    };
    assert_eq!(trace(|| false, Role::Transit, Some(PARENT)), Some(PARENT));
    let _exporting = Exported::on_this_thread();
    assert_eq!([trace(|| true, Role::Transit, None), trace(|| true, Role::Target, None)], [None, None]);
    assert_eq!(trace(|| false, Role::Origin, None), None);
    assert!(trace(|| true, Role::Origin, None).is_some());
}
