//! Metrics of the links to upstream derpers.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::base::telemetry::labels::Reason;

/// Gauges and counters of the links that this node dials. Their packets are in the node's packet accounting, under `stock_mesh`.
#[derive(Debug, Default)]
pub struct DerpMeshMetrics {
    pub(super) up: Gauge,
    pub(super) dials_failed: Counter,
    ended: Family<Reason, Counter>,
    pub(super) keys: Gauge,
    pub(super) shared_keys: Gauge,
    pub(super) keys_refused: Counter,
    pub(super) multi_forwarders_created: Counter,
    pub(super) multi_forwarders_deleted: Counter,
    pub(super) strange_departures: Counter,
}

impl DerpMeshMetrics {
    /// Registers the metrics named `causeway_derp_mesh_*`.
    pub fn register(&self, registry: &mut Registry) {
        let mut gauge = |name: &str, help: &str, gauge: &Gauge| registry.register(name, help, gauge.clone());
        gauge("causeway_derp_mesh_links_up", "Upstream derpers that this node is linked to", &self.up);
        gauge("causeway_derp_mesh_keys", "Keys connected to linked derpers", &self.keys);
        gauge("causeway_derp_mesh_shared_keys", "Keys connected to more than one linked derper", &self.shared_keys);
        let mut counter = |name: &str, help: &str, counter: &Counter| registry.register(name, help, counter.clone());
        counter("causeway_derp_mesh_dial_failures", "Failed attempts to link to a derper", &self.dials_failed);
        counter("causeway_derp_mesh_keys_refused", "Keys of derpers' clients ignored because of the limit", &self.keys_refused);
        counter(
            "causeway_derp_mesh_multi_forwarders_created",
            "Times that a second derper announced a key",
            &self.multi_forwarders_created,
        );
        counter(
            "causeway_derp_mesh_multi_forwarders_deleted",
            "Times that a key went from several derpers to one",
            &self.multi_forwarders_deleted,
        );
        counter(
            "causeway_derp_mesh_strange_departures",
            "Departures reported by a derper that had not announced the key",
            &self.strange_departures,
        );
        registry.register("causeway_derp_mesh_links_ended", "Links to derpers that closed", self.ended.clone());
    }

    /// `reason` is one of the fixed labels of [`super::connection::LinkEnd`].
    pub(super) fn ended(&self, reason: &'static str) {
        self.ended.get_or_create(&Reason { reason }).inc();
    }

    /// How many links ended for `reason`.
    #[cfg(test)]
    pub(crate) fn ended_for(&self, reason: &'static str) -> u64 {
        self.ended.get_or_create(&Reason { reason }).get()
    }
}
