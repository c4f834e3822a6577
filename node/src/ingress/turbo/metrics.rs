//! The `causeway_turbo_*` metrics.

use causeway_client::turbo::SessionEnd;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::base::telemetry::labels::{Outcome as OutcomeLabel, Reason};
use crate::dataplane::limits::connections;
use crate::server::listener::refusal::RefusalReason;

/// Why a connection was closed before it carried a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case", const_into_str)]
pub(super) enum Refused {
    /// A connection limit was reached.
    Limit(connections::Refusal),
    /// Refused by the acceptor.
    Accept(RefusalReason),
    /// The carrier's hello did not arrive in time, or the connection closed first.
    Silent,
    /// The TLS handshake failed.
    TlsFailed,
    /// An HTTP request that does not open a carrier.
    Http,
    /// The hello was followed by an invalid packet.
    Packet,
    /// No node has the connection's session, and the connection did not open one.
    UnknownSession,
    /// There are too many sessions.
    Sessions,
    /// The client has too many sessions.
    SessionsOfClient,
    /// The state of a migrating session is invalid on this node.
    State,
    /// The node is not accepting new clients.
    Ending,
}

impl From<RefusalReason> for Refused {
    fn from(reason: RefusalReason) -> Self {
        Self::Accept(reason)
    }
}

impl Refused {
    const fn label(self) -> &'static str {
        match self {
            Self::Limit(refusal) => refusal.label(),
            Self::Accept(reason) => reason.label(),
            _ => self.into_str(),
        }
    }
}

/// The outcome of a stream that a client opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub(super) enum Outcome {
    /// The stream was connected to its service.
    Joined,
    /// The service does not exist, or the client may not use it.
    Unknown,
    /// The service does not answer.
    Unreachable,
    /// The client did not name a service in time.
    Silent,
}

/// The Turbo Tunnel metrics. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct TurboMetrics {
    pub(super) sessions: Gauge,
    pub(super) streams: Gauge,
    /// Connections that have carried a session.
    pub(super) carriers: Counter,
    opened: Counter,
    taken: Counter,
    ended: Family<Reason, Counter>,
    refused: Family<Reason, Counter>,
    outcomes: Family<OutcomeLabel, Counter>,
}

impl TurboMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let turbo = registry.sub_registry_with_prefix("causeway_turbo");
        turbo.register("sessions", "Sessions on this node", self.sessions.clone());
        turbo.register("streams", "Open streams to services", self.streams.clone());
        turbo.register("carriers", "Carrier connections attached to a session", self.carriers.clone());
        turbo.register("sessions_opened", "Sessions opened", self.opened.clone());
        turbo.register("sessions_taken", "Sessions migrated from other nodes", self.taken.clone());
        turbo.register("sessions_ended", "Sessions closed", self.ended.clone());
        turbo.register("refused_connections", "Connections closed before they joined a session", self.refused.clone());
        turbo.register("opened_streams", "Streams opened by clients, by outcome", self.outcomes.clone());
    }

    pub(super) fn refused(&self, why: Refused) {
        self.refused.get_or_create(&Reason { reason: why.label() }).inc();
    }

    pub(super) fn session_begun(&self, had_another_node: bool) {
        if had_another_node { &self.taken } else { &self.opened }.inc();
        self.sessions.inc();
    }

    pub(super) fn session_ended(&self, end: SessionEnd) {
        self.sessions.dec();
        self.ended.get_or_create(&Reason { reason: end.reason() }).inc();
    }

    pub(super) fn stream(&self, outcome: Outcome) {
        self.outcomes.get_or_create(&OutcomeLabel { outcome: outcome.into() }).inc();
    }

    #[cfg(test)]
    pub(super) fn refusals(&self, why: Refused) -> u64 {
        self.refused.get_or_create(&Reason { reason: why.label() }).get()
    }

    /// Sessions that ended for this reason.
    #[cfg(test)]
    pub(super) fn ends(&self, reason: &'static str) -> u64 {
        self.ended.get_or_create(&Reason { reason }).get()
    }
}
