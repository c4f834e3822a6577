//! The `causeway_tx3_*` metrics.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::mailbox::Farewell;
use super::rules::Refusal;
use super::splice::SpliceEnd;
use crate::base::telemetry::labels::{Outcome, Reason};
use crate::dataplane::limits::connections;
use crate::server::listener::refusal::RefusalReason;

/// Why a connection was closed before it registered a target or was spliced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case", const_into_str)]
pub(super) enum Refused {
    /// A connection limit was reached.
    Limit(connections::Refusal),
    /// Refused by the acceptor.
    Accept(RefusalReason),
    /// The first 32 bytes did not arrive in time, or the connection closed first.
    Silent,
    /// The first 32 bytes match no relay certificate, target or token.
    Unknown,
    /// The TLS handshake of a target failed.
    TlsFailed,
    /// The TLS handshake of a target took too long.
    TlsTimeout,
    /// The target's certificate may not register.
    NotAllowed,
    /// The target's invitation or token is not valid.
    Credential,
    /// The invitation is not valid here, but this node may have missed its creation or extension.
    Unconfirmed,
    /// The target needs a credential and has none.
    NoCredential,
    /// The target has an invitation, but tunnels are disabled.
    Disabled,
    /// The initiator arrived on the DERP port, but the target registered, or may have registered, on the private `tx3.listen`.
    PrivateTarget,
    /// The target's network has reached its connection limit.
    NetworkFull,
    /// A limit on targets, initiators or streams was reached, or the token or target is unknown.
    Rule(Refusal),
    /// The target's queue of notices is full.
    Deaf,
    /// The node that has the target does not answer.
    Unreachable,
    /// The target's node refused the initiator, or the target did not accept it in time.
    Elsewhere,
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
            Self::Credential | Self::Unconfirmed | Self::Disabled => "credential",
            Self::Rule(refusal) => refusal.into_str(),
            Self::Deaf => "deaf_target",
            Self::Unreachable => "node_unreachable",
            _ => self.into_str(),
        }
    }
}

/// How a control stream ended. Each variant is a value of a metric label.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case", const_into_str)]
pub(super) enum ControlEnd {
    /// The target closed it.
    Closed,
    /// The target sent data that is invalid in its dialect.
    Spoke,
    /// The target did not answer a ping.
    Silent,
    /// The target stopped reading.
    Stalled,
    /// The connection broke.
    Io,
    /// The relay closed the stream.
    Farewell(Farewell),
}

impl ControlEnd {
    pub(super) const fn label(self) -> &'static str {
        match self {
            Self::Farewell(Farewell::Replaced) => "replaced",
            Self::Farewell(Farewell::NotAllowed) => "not_allowed",
            Self::Farewell(Farewell::Revoked | Farewell::Unconfirmed | Farewell::Disabled) => "revoked",
            Self::Farewell(Farewell::Kicked) => "kicked",
            Self::Farewell(Farewell::GoAway(_)) => "go_away",
            _ => self.into_str(),
        }
    }
}

/// The outcome for an initiator that waited for its target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub(super) enum Waited {
    /// The target accepted the connection.
    Joined,
    /// The target did not accept it in time.
    Expired,
    /// The target disconnected.
    TargetGone,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct To {
    to: &'static str,
}

/// The tx3 metrics. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct Tx3Metrics {
    pub(super) targets: Gauge,
    pub(super) waiting: Gauge,
    pub(super) splices: Gauge,
    pub(super) registrations: Counter,
    refused: Family<Reason, Counter>,
    waited: Family<Outcome, Counter>,
    controls_ended: Family<Reason, Counter>,
    splices_ended: Family<Reason, Counter>,
    bytes: Family<To, Counter>,
}

impl Tx3Metrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let tx3 = registry.sub_registry_with_prefix("causeway_tx3");
        tx3.register("targets", "Registered targets", self.targets.clone());
        tx3.register("waiting_callers", "Initiators waiting for their target", self.waiting.clone());
        tx3.register("splices", "Open streams", self.splices.clone());
        tx3.register("registrations", "Target registrations", self.registrations.clone());
        tx3.register("refused_connections", "Connections closed before they registered or were spliced", self.refused.clone());
        tx3.register("callers", "Initiators that waited for a target, by outcome", self.waited.clone());
        tx3.register("registrations_ended", "Control streams closed", self.controls_ended.clone());
        tx3.register("splices_ended", "Streams closed", self.splices_ended.clone());
        tx3.register("splice_bytes", "Bytes forwarded in streams", self.bytes.clone());
    }

    pub(super) fn refused(&self, why: Refused) {
        self.refused.get_or_create(&Reason { reason: why.label() }).inc();
    }

    pub(super) fn waited(&self, outcome: Waited) {
        self.waited.get_or_create(&Outcome { outcome: outcome.into() }).inc();
    }

    pub(super) fn control_ended(&self, end: ControlEnd) {
        self.controls_ended.get_or_create(&Reason { reason: end.label() }).inc();
    }

    pub(super) fn splice_ended(&self, end: Option<SpliceEnd>) {
        let reason = match end {
            Some(SpliceEnd::Finished) => "finished",
            Some(SpliceEnd::Io) => "io",
            Some(SpliceEnd::Idle) => "idle",
            // Cut by a drain, a shutdown, a kick or a revocation.
            None => "cut",
        };
        self.splices_ended.get_or_create(&Reason { reason }).inc();
    }

    /// The counters of bytes sent to targets and to initiators.
    pub(super) fn bytes(&self) -> [Counter; 2] {
        ["target", "caller"].map(|to| self.bytes.get_or_create(&To { to }).clone())
    }

    #[cfg(test)]
    pub(super) fn refusals(&self, why: Refused) -> u64 {
        self.refused.get_or_create(&Reason { reason: why.label() }).get()
    }

    /// Control streams that ended for this reason.
    #[cfg(test)]
    pub(super) fn ended(&self, reason: &'static str) -> u64 {
        self.controls_ended.get_or_create(&Reason { reason }).get()
    }
}
