//! The prober's metrics.

use causeway_proto::checks::Code;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Registry, Unit};

use super::steps::Outcome;

const PASSED: Label = Label { code: "ok" };

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Label {
    code: &'static str,
}

#[derive(Debug)]
pub(super) struct ProbeMetrics {
    results: Family<Label, Counter>,
    round_trip: Histogram,
}

impl Default for ProbeMetrics {
    fn default() -> Self {
        let results = Family::<Label, Counter>::default();
        drop(results.get_or_create(&PASSED));
        Self { results, round_trip: Histogram::new(exponential_buckets(0.001, 2.0, 12)) }
    }
}

impl ProbeMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register(
            "causeway_probe_results",
            "Probes made by this node, by their first failed check",
            self.results.clone(),
        );
        let help = "Time of a packet each way between clients of this node and of a probed one";
        registry.register_with_unit("causeway_probe_round_trip", help, Unit::Seconds, self.round_trip.clone());
    }

    pub(super) fn count(&self, outcome: &Outcome) {
        let code = outcome.failed.first().and_then(|check| Code::named(&check.code));
        self.results.get_or_create(&code.map_or(PASSED, |code| Label { code: code.entry().name })).inc();
        if let Some(rtt) = outcome.rtt {
            self.round_trip.observe(rtt.as_secs_f64());
        }
    }
}
