//! The metrics of configuration reloads.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

use crate::base::telemetry::labels::Outcome;

/// Counters of the configuration. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConfigMetrics {
    reloads: Family<Outcome, Counter>,
}

impl ConfigMetrics {
    /// Registers the metrics under `causeway_config_`.
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register("causeway_config_reloads", "Configuration reload attempts", self.reloads.clone());
    }

    pub(crate) fn reloaded(&self, good: bool) {
        self.reloads.get_or_create(&Outcome { outcome: if good { "ok" } else { "refused" } }).inc();
    }
}
