//! The metrics of watch streams.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};

/// Why a stream or one of its messages was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
#[non_exhaustive]
pub enum RefusedReason {
    /// The caller presented no node certificate.
    NoIdentity,
    /// The follower's id does not match its certificate.
    WrongFollower,
    /// The hello came from a node other than the one dialled.
    WrongNode,
    /// A field is invalid, or messages arrived out of order.
    Malformed,
    /// Operations are more than a year ahead of the local clock.
    TooFarAhead,
    /// The epoch is below the highest known.
    LowerEpoch,
    /// Another process has used the same epoch.
    OtherBootId,
    /// Earlier operations are missing.
    Gap,
    /// A limit on claims, nodes or message size is exceeded.
    TooMany,
    /// The node is evicted.
    Evicted,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Refused {
    reason: &'static str,
}

/// The counters and gauges of watch streams, shared by the service and the followers.
#[derive(Debug, Clone, Default)]
pub(crate) struct WatchMetrics {
    pub(super) streams_served: Gauge,
    pub(super) streams_live: Gauge,
    pub(super) snapshots_sent: Counter,
    pub(super) snapshots_received: Counter,
    pub(super) operations_sent: Counter,
    pub(super) operations_received: Counter,
    pub(super) dials: Counter,
    pub(super) dials_failed: Counter,
    pub(super) silent: Counter,
    pub(super) throttled: Counter,
    pub(super) clock_correction_us: Gauge,
    refused: Family<Refused, Counter>,
}

impl WatchMetrics {
    /// Registers all metrics with the prefix `causeway_watch_`.
    pub(crate) fn register(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("causeway_watch");
        registry.register("streams_served", "Watch streams to peers that are open", self.streams_served.clone());
        registry.register("streams_live", "Peers whose watch stream is live here", self.streams_live.clone());
        registry.register("snapshots_sent", "Snapshots of the owner log sent", self.snapshots_sent.clone());
        registry.register("snapshots_received", "Snapshots of owner logs received", self.snapshots_received.clone());
        registry.register("operations_sent", "Operations sent in deltas", self.operations_sent.clone());
        registry.register("operations_received", "Operations received in deltas", self.operations_received.clone());
        registry.register("dials", "Attempts to follow a peer", self.dials.clone());
        registry.register("dials_failed", "Attempts that reached no hello", self.dials_failed.clone());
        registry.register("silent", "Streams closed after a heartbeat timeout", self.silent.clone());
        registry.register("throttled", "Deltas read late because their owner sends too many operations", self.throttled.clone());
        registry.register("refused", "Streams and messages refused", self.refused.clone());
        registry.register_with_unit(
            "clock_correction",
            "Correction added to the local clock because it differs from the median of the peers",
            Unit::Other("microseconds".to_owned()),
            self.clock_correction_us.clone(),
        );
    }

    /// Counts a refusal.
    pub(super) fn refuse(&self, reason: RefusedReason) {
        self.refused.get_or_create(&Refused { reason: reason.into() }).inc();
    }

    /// The number of rejections for this reason.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn refused(&self, reason: RefusedReason) -> u64 {
        self.refused.get_or_create(&Refused { reason: reason.into() }).get()
    }
}
