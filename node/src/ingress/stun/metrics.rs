//! The `causeway_stun_*` metrics.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

use crate::base::telemetry::labels::Outcome;

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct AddressFamily {
    family: &'static str,
}

/// Counts datagrams by outcome. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct StunMetrics {
    datagrams: Family<Outcome, Counter>,
    requests: Family<AddressFamily, Counter>,
    pub(super) answered: Counter,
    pub(super) not_stun: Counter,
    pub(super) bad_source: Counter,
    pub(super) limited: Counter,
    pub(super) aside: Counter,
    pub(super) unsent: Counter,
    pub(super) errors: Counter,
    pub(super) ipv4: Counter,
    pub(super) ipv6: Counter,
}

impl Default for StunMetrics {
    fn default() -> Self {
        let datagrams = Family::<Outcome, Counter>::default();
        let requests = Family::<AddressFamily, Counter>::default();
        let of = |outcome| datagrams.get_or_create(&Outcome { outcome }).clone();
        let from = |family| requests.get_or_create(&AddressFamily { family }).clone();
        Self {
            answered: of("answered"),
            not_stun: of("not_stun"),
            bad_source: of("bad_source"),
            limited: of("rate_limited"),
            aside: of("aside"),
            unsent: of("unsent"),
            errors: of("error"),
            ipv4: from("ipv4"),
            ipv6: from("ipv6"),
            datagrams,
            requests,
        }
    }
}

impl StunMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let area = registry.sub_registry_with_prefix("causeway_stun");
        area.register("requests", "Valid binding requests by address family", self.requests.clone());
        area.register("datagrams", "Datagrams on the STUN port by outcome", self.datagrams.clone());
    }
}
