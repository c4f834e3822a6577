//! Routing metrics, and the export of the packet accounting.

use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::{Registry, Unit};

use super::decide::Role;
use crate::dataplane::forward::accounting::{Accounting, Neighbour, PacketKind, PacketTotals, WRITE_BOUNDS};

/// Counters of forwarding between nodes.
#[derive(Debug, Default)]
pub struct RouterMetrics {
    forwarded: Counter,
    transit: Counter,
    via_transit: Counter,
    redirected: Counter,
    stale_sent: Counter,
    stale_lost: Counter,
}

impl RouterMetrics {
    /// Registers the metrics named `causeway_router_*`.
    pub fn register(&self, registry: &mut Registry) {
        let mut counter = |name: &str, help: &str, counter: &Counter| registry.register(name, help, counter.clone());
        counter("causeway_router_forwarded_packets", "Packets queued on a link", &self.forwarded);
        counter("causeway_router_transit_packets", "Packets forwarded on behalf of other nodes", &self.transit);
        counter(
            "causeway_router_detoured_packets",
            "Packets sent through a transit node because the direct link is down",
            &self.via_transit,
        );
        counter("causeway_router_redirected_packets", "Packets redirected to a better claim", &self.redirected);
        counter("causeway_router_stale_notices_sent", "Stale-claim notices sent to origin nodes", &self.stale_sent);
        counter("causeway_router_stale_notices_lost", "Stale-claim notices that could not be sent", &self.stale_lost);
    }

    pub(super) fn forwarded(&self, packets: u64, role: Role, detour: bool, redirected: bool) {
        self.forwarded.inc_by(packets);
        if role == Role::Transit {
            self.transit.inc_by(packets);
        }
        if detour {
            self.via_transit.inc_by(packets);
        }
        if redirected && role == Role::Target {
            self.redirected.inc_by(packets);
        }
    }

    /// Counts a notice that tells a packet's first node that the destination client is no longer connected here.
    pub(super) fn count_stale_notice(&self, was_sent: bool) {
        if was_sent {
            self.stale_sent.inc()
        } else {
            self.stale_lost.inc()
        };
    }
}

/// Exports the packet accounting as `causeway_packets_*`.
#[derive(Debug)]
pub(crate) struct PacketCollector(pub Arc<Accounting>);

impl Collector for PacketCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let totals = self.0.totals();
        let neighbours = Neighbour::ALL.map(Neighbour::label);
        let out = &mut encoder;
        accepted(out, &totals)?;
        family(
            out,
            "causeway_packets_accepted",
            "Payload bytes received",
            Some(&Unit::Bytes),
            "from",
            &neighbours,
            &totals.accepted_bytes,
        )?;
        family(out, "causeway_packets_delivered", "Packets written", None, "to", &neighbours, &totals.delivered)?;
        family(
            out,
            "causeway_packets_delivered",
            "Payload bytes written",
            Some(&Unit::Bytes),
            "to",
            &neighbours,
            &totals.delivered_bytes,
        )?;
        dropped(out, "Packets dropped", None, &totals, |(packets, _)| packets)?;
        dropped(out, "Payload bytes dropped", Some(&Unit::Bytes), &totals, |(_, bytes)| bytes)?;
        writes(out, &totals)?;
        let waited = ConstGauge::new(totals.queue_ms);
        let help = "Moving average of the time that data packets spend queued";
        waited.encode(out.encode_descriptor("causeway_packets_queue_milliseconds", help, None, waited.metric_type())?)?;
        let queued = ConstGauge::new(totals.queued);
        queued.encode(out.encode_descriptor(
            "causeway_packets_queued",
            "Packets waiting to be written",
            None,
            queued.metric_type(),
        )?)
    }
}

fn accepted(out: &mut DescriptorEncoder<'_>, totals: &PacketTotals) -> Result<(), std::fmt::Error> {
    let metric_type = ConstCounter::new(0u64).metric_type();
    let mut family = out.encode_descriptor("causeway_packets_accepted", "Packets received", None, metric_type)?;
    for (index, from) in Neighbour::ALL.into_iter().enumerate() {
        let disco = totals.accepted_disco[index];
        for (kind, packets) in [(PacketKind::Disco, disco), (PacketKind::Other, totals.accepted[index].saturating_sub(disco))] {
            ConstCounter::new(packets).encode(family.encode_family(&[("from", from.label()), ("kind", kind.label())])?)?;
        }
    }
    Ok(())
}

fn dropped(
    out: &mut DescriptorEncoder<'_>,
    help: &str,
    unit: Option<&Unit>,
    totals: &PacketTotals,
    count: fn((u64, u64)) -> u64,
) -> Result<(), std::fmt::Error> {
    let metric_type = ConstCounter::new(0u64).metric_type();
    let mut family = out.encode_descriptor("causeway_packets_dropped", help, unit, metric_type)?;
    for (reason, dropped) in totals.drops() {
        for kind in PacketKind::ALL {
            let labels = [("reason", reason), ("kind", kind.label())];
            ConstCounter::new(count(dropped.of_kind(kind))).encode(family.encode_family(&labels)?)?;
        }
    }
    Ok(())
}

/// Frames per write to a client or node.
fn writes(out: &mut DescriptorEncoder<'_>, totals: &PacketTotals) -> Result<(), std::fmt::Error> {
    let bounds = WRITE_BOUNDS.iter().map(|bound| *bound as f64).chain([f64::INFINITY]);
    let buckets: Vec<(f64, u64)> = bounds.zip(totals.writes).collect();
    let help = "Frames per write to a client or node";
    let mut histogram = out.encode_descriptor("causeway_packets_write_frames", help, None, MetricType::Histogram)?;
    let count = totals.writes.iter().sum();
    histogram.encode_histogram::<NoLabelSet>(totals.written_frames as f64, count, &buckets, None)
}

fn family(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    unit: Option<&Unit>,
    label: &'static str,
    values: &[&'static str],
    counts: &[u64],
) -> Result<(), std::fmt::Error> {
    let metric_type = ConstCounter::new(0u64).metric_type();
    let mut family = encoder.encode_descriptor(name, help, unit, metric_type)?;
    for (value, count) in values.iter().zip(counts) {
        let labels = [(label, *value)];
        ConstCounter::new(*count).encode(family.encode_family(&labels)?)?;
    }
    Ok(())
}
