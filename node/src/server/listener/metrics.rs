//! The metrics of the listeners: `causeway_ingress_*`.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::refusal::RefusalReason;
use super::round_trips::RoundTripMetrics;
use crate::base::telemetry::labels::Outcome;

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct Door {
    door: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct Refused {
    door: &'static str,
    reason: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct Request {
    route: &'static str,
    status: u32,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct TlsVersion {
    version: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct Proxied {
    door: &'static str,
    by: &'static str,
}

/// The metrics of all listeners. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct IngressMetrics {
    proxied: Family<Proxied, Counter>,
    bootstrap_dns: BootstrapDnsMetrics,
    accepted: Family<Door, Counter>,
    accept_errors: Family<Door, Counter>,
    shed: Family<Door, Counter>,
    refused: Family<Refused, Counter>,
    waiting: Family<Door, Gauge>,
    tls_handshakes: Family<Outcome, Counter>,
    certificate_expiry: Gauge,
    certificate_reloads: Family<Outcome, Counter>,
    certificate_renewals: Family<Outcome, Counter>,
    requests: Family<Request, Counter>,
    tls_connections: Family<TlsVersion, Counter>,
    tls_active: Family<TlsVersion, Gauge>,
    round_trips: RoundTripMetrics,
}

impl IngressMetrics {
    /// Registers the metrics.
    pub(crate) fn register(&self, registry: &mut Registry) {
        let ingress = registry.sub_registry_with_prefix("causeway_ingress");
        ingress.register("accepted_connections", "Connections accepted", self.accepted.clone());
        ingress.register("accept_errors", "Failures to accept a connection", self.accept_errors.clone());
        ingress.register(
            "shed_connections",
            "Connections closed because the node ran out of file descriptors",
            self.shed.clone(),
        );
        ingress.register(
            "refused_connections",
            "Connections closed on arrival or before they were upgraded",
            self.refused.clone(),
        );
        ingress.register("tls_handshakes", "TLS handshakes with clients", self.tls_handshakes.clone());
        ingress.register(
            "certificate_expiry_timestamp_seconds",
            "Expiry time of the DERP certificate",
            self.certificate_expiry.clone(),
        );
        ingress.register("certificate_reloads", "Attempts to load a changed DERP certificate", self.certificate_reloads.clone());
        ingress.register(
            "certificate_renewals",
            "Attempts to obtain a DERP certificate through ACME",
            self.certificate_renewals.clone(),
        );
        ingress.register("http_requests", "HTTP requests answered", self.requests.clone());
        ingress.register("tls_connections", "Completed TLS handshakes, by version", self.tls_connections.clone());
        let help = "TLS client connections that have not logged in yet, by version";
        ingress.register("tls_active_connections", help, self.tls_active.clone());
        ingress.register("waiting_connections", "Connections queued for login", self.waiting.clone());
        ingress.register(
            "proxied_connections",
            "Connections whose client address came from a trusted proxy",
            self.proxied.clone(),
        );
        self.round_trips.register(ingress);
        self.bootstrap_dns.register(registry.sub_registry_with_prefix("causeway_bootstrap_dns"));
    }

    /// The counters of one listener's accept loop.
    #[must_use]
    pub(crate) fn accept(&self, door: &'static str) -> AcceptMetrics {
        let of = |family: &Family<Door, Counter>| family.get_or_create(&Door { door }).clone();
        AcceptMetrics { accepted: of(&self.accepted), failed: of(&self.accept_errors), shed: of(&self.shed) }
    }

    /// Counts a connection that was closed on arrival or before it was upgraded.
    pub(crate) fn refused(&self, door: &'static str, reason: RefusalReason) {
        self.refused.get_or_create(&Refused { door, reason: reason.label() }).inc();
    }

    /// Counts a TLS handshake with a client.
    pub(crate) fn tls_handshake(&self, outcome: &'static str) {
        self.tls_handshakes.get_or_create(&Outcome { outcome }).inc();
    }

    /// Notes when the DERP certificate expires, in seconds since the Unix epoch.
    pub(crate) fn certificate_expires(&self, at: i64) {
        self.certificate_expiry.set(at);
    }

    /// Counts an attempt to load a changed certificate.
    pub(crate) fn certificate_reloaded(&self, outcome: &'static str) {
        self.certificate_reloads.get_or_create(&Outcome { outcome }).inc();
    }

    /// Attempts so far to load a changed certificate that ended in `outcome`.
    #[cfg(test)]
    pub(crate) fn certificate_reloads(&self, outcome: &'static str) -> u64 {
        self.certificate_reloads.get_or_create(&Outcome { outcome }).get()
    }

    /// Counts an ACME order.
    pub(crate) fn certificate_renewed(&self, outcome: &'static str) {
        self.certificate_renewals.get_or_create(&Outcome { outcome }).inc();
    }

    /// Counts an answered HTTP request.
    pub(crate) fn request(&self, route: &'static str, status: u16) {
        self.requests.get_or_create(&Request { route, status: status.into() }).inc();
    }

    /// Counts a connection over TLS of this version, which is active until the guard is dropped.
    #[must_use]
    pub(crate) fn tls_connection(&self, version: &'static str) -> Counted {
        self.tls_connections.get_or_create(&TlsVersion { version }).inc();
        Counted::new(&self.tls_active.get_or_create(&TlsVersion { version }))
    }

    /// Counts a connection that is queued for login, until the guard is dropped.
    #[must_use]
    pub(crate) fn waiting(&self, door: &'static str) -> Counted {
        Counted::new(&self.waiting.get_or_create(&Door { door }))
    }

    /// Counts a connection whose client a trusted proxy named, by PROXY protocol or in a header.
    pub(crate) fn proxied(&self, door: &'static str, by: &'static str) {
        self.proxied.get_or_create(&Proxied { door, by }).inc();
    }

    /// The metrics of the clients' round-trip times.
    #[must_use]
    pub(crate) const fn round_trips(&self) -> &RoundTripMetrics {
        &self.round_trips
    }

    /// The metrics of bootstrap DNS.
    #[must_use]
    pub(crate) const fn bootstrap_dns(&self) -> &BootstrapDnsMetrics {
        &self.bootstrap_dns
    }
}

/// Increments a gauge until it is dropped.
#[derive(Debug)]
pub(crate) struct Counted(Gauge);

impl Counted {
    fn new(gauge: &Gauge) -> Self {
        gauge.inc();
        Self(gauge.clone())
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// `causeway_bootstrap_dns_*`, with the same meanings as in derper.
#[derive(Clone, Debug, Default)]
pub(crate) struct BootstrapDnsMetrics {
    /// Requests.
    pub requests: Counter,
    /// A published name was asked for and has addresses.
    pub published_hits: Counter,
    /// A published name was asked for and has none.
    pub published_misses: Counter,
    /// An unpublished name was asked for and has addresses.
    pub unpublished_hits: Counter,
    /// A name was asked for that is in neither list.
    pub unpublished_misses: Counter,
    /// An unpublished name was asked for by a client that it is not rolled out to.
    pub unpublished_percent_misses: Counter,
    /// Different names asked for, up to 500.
    pub queried_domains: Gauge,
    /// Names that could not be resolved, and refreshes that timed out.
    pub failures: Counter,
}

impl BootstrapDnsMetrics {
    fn register(&self, area: &mut Registry) {
        area.register("requests", "Bootstrap DNS requests", self.requests.clone());
        area.register("published_hits", "Queries for published names", self.published_hits.clone());
        area.register("published_misses", "Queries for published names that have no address", self.published_misses.clone());
        area.register("unpublished_hits", "Queries for unpublished names", self.unpublished_hits.clone());
        area.register("unpublished_misses", "Queries for names in neither list", self.unpublished_misses.clone());
        area.register(
            "unpublished_percent_misses",
            "Queries for unpublished names from clients outside the rollout percentage",
            self.unpublished_percent_misses.clone(),
        );
        area.register("queried_domains", "Distinct names queried, up to 500", self.queried_domains.clone());
        area.register("failures", "Failed name lookups and timed-out refreshes", self.failures.clone());
    }
}

/// Counters of one accept loop.
#[derive(Clone, Debug)]
pub(crate) struct AcceptMetrics {
    accepted: Counter,
    failed: Counter,
    shed: Counter,
}

impl AcceptMetrics {
    pub(super) fn accepted(&self) {
        self.accepted.inc();
    }

    pub(super) fn failed(&self) {
        self.failed.inc();
    }

    pub(super) fn shed(&self) {
        self.shed.inc();
    }
}
