//! The reasons for refusing a peer's call, and the metric that counts them.

use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use tonic::{Request, Status};

use super::identity::PeerIdentity;

/// Why a call of a peer was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue)]
pub(crate) enum CallRefused {
    /// The connection has no authenticated node identity.
    NoIdentity,
    /// The peer tried to act for another node.
    NotItself,
    /// A newer process of the peer's node has been seen.
    Superseded,
    /// A field is malformed.
    Malformed,
    /// The peer belongs to another fleet.
    OtherFleet,
    /// The peer is on a different branch of the Raft log, as a result of a recovery from lost quorum.
    OtherHistory,
    /// The peer's clock, or this node's, is off.
    ClockOff,
    /// The peer is not admitted.
    NotAdmitted,
    /// The peer asked for an operation that it may not perform.
    NotAllowed,
    /// A claim's timestamp is more than 1 h ahead.
    TooFarAhead,
    /// The peer exceeded its rate limit for proposals.
    TooFast,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Refused {
    reason: CallRefused,
}

/// Refused Raft and fleet calls, by reason.
#[derive(Debug, Clone, Default)]
pub(crate) struct CallsRefused {
    by_reason: Family<Refused, Counter>,
}

impl CallsRefused {
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register("causeway_fleet_calls_refused", "Raft and fleet calls of peers refused", self.by_reason.clone());
    }

    /// Counts a refusal, and returns `status`.
    pub(crate) fn count(&self, reason: CallRefused, status: Status) -> Status {
        self.by_reason.get_or_create(&Refused { reason }).inc();
        status
    }

    /// The authenticated peer that sent `request`.
    pub(crate) fn peer_of<T>(&self, request: &Request<T>) -> Result<PeerIdentity, Status> {
        let peer = request.extensions().get::<PeerIdentity>().copied();
        peer.ok_or_else(|| self.count(CallRefused::NoIdentity, Status::unauthenticated("the connection has no peer identity")))
    }

    #[cfg(test)]
    pub(crate) fn counted(&self, reason: CallRefused) -> u64 {
        self.by_reason.get_or_create(&Refused { reason }).get()
    }
}
