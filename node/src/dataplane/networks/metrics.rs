//! The per-network metrics, `causeway_network_*`. The only label is the network, so that the number of series does not
//! grow with users or machines.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

type Label = [(&'static str, String); 1];

#[derive(Debug, Default)]
pub(super) struct NetworkMetrics {
    connections: Family<Label, Gauge>,
    refused: Family<Label, Counter>,
    isolated: Family<Label, Counter>,
    sent: Family<Label, Counter>,
    received: Family<Label, Counter>,
}

/// The series of one network.
#[derive(Debug)]
pub(crate) struct NetworkCounters {
    pub(super) connections: Gauge,
    pub(super) refused: Counter,
    pub(crate) isolated: Counter,
    pub(super) sent: Counter,
    pub(super) received: Counter,
}

impl NetworkMetrics {
    pub(super) fn of(&self, network: &str) -> NetworkCounters {
        let label = [("network", network.to_owned())];
        NetworkCounters {
            connections: self.connections.get_or_create_owned(&label),
            refused: self.refused.get_or_create_owned(&label),
            isolated: self.isolated.get_or_create_owned(&label),
            sent: self.sent.get_or_create_owned(&label),
            received: self.received.get_or_create_owned(&label),
        }
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        let help = "DERP connections, tunnel targets and quicpipe registrations";
        registry.register("causeway_network_connections", help, self.connections.clone());
        let mut counter = |name: &str, help: &str, family: &Family<Label, Counter>| registry.register(name, help, family.clone());
        counter("causeway_network_connections_refused", "Connections refused by the network's limit", &self.refused);
        counter("causeway_network_isolated_packets", "Packets from other networks that were dropped", &self.isolated);
        counter("causeway_network_sent_bytes", "Payload bytes that the network's clients sent", &self.sent);
        counter("causeway_network_received_bytes", "Payload bytes that the network's clients received", &self.received);
    }
}
