//! Metrics of the byte streams between nodes.

use causeway_control::Alpn;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Protocol {
    protocol: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Outcome {
    protocol: &'static str,
    outcome: &'static str,
}

/// Streams of both directions, by protocol.
#[derive(Debug, Default)]
pub(crate) struct StreamMetrics {
    open: Family<Protocol, Gauge>,
    outcomes: Family<Outcome, Counter>,
}

impl StreamMetrics {
    /// Registers the metrics.
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register("causeway_mesh_streams_open", "Byte streams with other nodes, by protocol", self.open.clone());
        let help = "Attempts to open byte streams with other nodes, by protocol and outcome";
        registry.register("causeway_mesh_streams", help, self.outcomes.clone());
    }

    pub(super) fn count(&self, alpn: Alpn, outcome: &'static str) {
        self.outcomes.get_or_create(&Outcome { protocol: alpn.0, outcome }).inc();
    }

    /// Counts a stream as open until the guard is dropped.
    pub(super) fn open(&self, alpn: Alpn) -> CountedOpen {
        let open = self.open.get_or_create(&Protocol { protocol: alpn.0 }).clone();
        open.inc();
        CountedOpen(open)
    }
}

/// Counts a stream as open until it is dropped.
#[derive(Debug)]
pub(super) struct CountedOpen(Gauge);

impl Drop for CountedOpen {
    fn drop(&mut self) {
        self.0.dec();
    }
}
