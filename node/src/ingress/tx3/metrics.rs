//! `causeway_tx3_*`.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::mailbox::Farewell;
use super::rules::Refusal;
use super::splice::Parted;
use crate::dataplane::limits::connections;
use crate::server::listener::refusal::RefusalReason;

/// Why a connection was closed before it was a target's or joined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refused {
    /// A limit on connections.
    Limit(connections::Refusal),
    /// Refused by the acceptor.
    Accept(RefusalReason),
    /// The first 32 bytes did not come in time, or the connection ended before.
    Silent,
    /// Nobody here is known by them.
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
    /// The target has none, and needs one.
    NoCredential,
    /// The target has an invitation, but tunnels are disabled.
    Disabled,
    /// The initiator is on the DERP port, and the target registered on `tx3.listen` or may have.
    PrivateTarget,
    /// The target's network has as many connections as it may.
    NetworkFull,
    /// A rule of the relay.
    Rule(Refusal),
    /// The target does not take what it is told.
    Deaf,
    /// The node that has the target does not answer.
    Unreachable,
    /// The caller was refused there, or waited in vain.
    Elsewhere,
    /// The node takes no more clients.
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
            Self::Silent => "silent",
            Self::Unknown | Self::Rule(Refusal::Unknown) => "unknown",
            Self::TlsFailed => "tls_failed",
            Self::TlsTimeout => "tls_timeout",
            Self::NotAllowed => "not_allowed",
            Self::Credential | Self::Unconfirmed | Self::Disabled => "credential",
            Self::NoCredential => "no_credential",
            Self::PrivateTarget => "private_target",
            Self::Rule(Refusal::Targets) => "targets",
            Self::Rule(Refusal::TargetsOfSource) => "targets_of_source",
            Self::Rule(Refusal::WaitingForTarget) => "waiting_for_target",
            Self::Rule(Refusal::WaitingOfSource) => "waiting_of_source",
            Self::Rule(Refusal::Splices) => "splices",
            Self::NetworkFull => "network_full",
            Self::Deaf => "deaf_target",
            Self::Unreachable => "node_unreachable",
            Self::Elsewhere => "elsewhere",
            Self::Ending => "ending",
        }
    }
}

/// How a control stream ended; each is a value of a metric's label.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ControlEnd {
    /// The target closed it.
    Closed,
    /// The target said something that its dialect does not have.
    Spoke,
    /// It does not answer.
    Silent,
    /// It does not read.
    Stalled,
    /// The connection broke.
    Io,
    /// We said farewell.
    Farewell(Farewell),
}

impl ControlEnd {
    pub(super) const fn label(self) -> &'static str {
        match self {
            Self::Closed => "closed",
            Self::Spoke => "spoke",
            Self::Silent => "silent",
            Self::Stalled => "stalled",
            Self::Io => "io",
            Self::Farewell(Farewell::Replaced) => "replaced",
            Self::Farewell(Farewell::NotAllowed) => "not_allowed",
            Self::Farewell(Farewell::Revoked | Farewell::Unconfirmed | Farewell::Disabled) => "revoked",
            Self::Farewell(Farewell::Kicked) => "kicked",
            Self::Farewell(Farewell::GoAway(_)) => "go_away",
        }
    }
}

/// What became of a caller who waited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Waited {
    /// His target came.
    Joined,
    /// It did not come in time.
    Expired,
    /// It has gone.
    TargetGone,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct Reason {
    reason: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct Outcome {
    outcome: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct To {
    to: &'static str,
}

/// All of them. Cheap to clone.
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
        let outcome = match outcome {
            Waited::Joined => "joined",
            Waited::Expired => "expired",
            Waited::TargetGone => "target_gone",
        };
        self.waited.get_or_create(&Outcome { outcome }).inc();
    }

    pub(super) fn control_ended(&self, end: ControlEnd) {
        self.controls_ended.get_or_create(&Reason { reason: end.label() }).inc();
    }

    pub(super) fn parted(&self, parted: Option<Parted>) {
        let reason = match parted {
            Some(Parted::Finished) => "finished",
            Some(Parted::Io) => "io",
            Some(Parted::Idle) => "idle",
            // By a drain, a shutdown, a kick or a revocation.
            None => "cut",
        };
        self.splices_ended.get_or_create(&Reason { reason }).inc();
    }

    /// Bytes to targets, and to callers.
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
