//! The limits of the operator port. They apply per caller, so that no caller can lock out another. The Unix socket has no limits.

use std::net::IpAddr;
use std::sync::Arc;

use causeway_control::identity::Role;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::base::lifecycle::clock::now;
use crate::base::lifecycle::descriptors::Descriptor;
use crate::dataplane::limits::bucket::{Rate, TokenBucket};
use crate::dataplane::limits::buckets::Buckets;
use crate::dataplane::limits::slots::{Slot, Slots, source_of};

/// Open connections of one certificate.
const CONNECTIONS_MAX: usize = 32;

/// Further connections of one certificate that stay open briefly, so that they can receive the reason for their refusal.
const REFUSALS_MAX: usize = 32;

/// The most concurrent calls of one certificate, over all of its connections.
pub(super) const CALLS_MAX: usize = 512;

/// The rate of new calls per certificate.
const CALL_RATE: Rate = Rate { per_second: 10, burst: 100 };

/// The most concurrent TLS handshakes.
const HANDSHAKES_MAX: usize = 128;

/// The rate of log lines about refused handshakes, which any remote host can cause.
const LOG_RATE: Rate = Rate { per_second: 1, burst: 10 };

/// Identifies a caller by its certificate's public key. The certificate's own bytes would not do: its holder can vary the signature.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Holder([u8; 32]);

impl Holder {
    pub(super) fn of(certificate: &[u8]) -> Option<Self> {
        let (_, certificate) = x509_parser::parse_x509_certificate(certificate).ok()?;
        Some(Self(Sha256::digest(certificate.public_key().raw).into()))
    }
}

/// A connection's share of the limits. Dropping it releases the share.
#[derive(Debug)]
pub(super) struct ConnectionPermit {
    pub(super) holder: Holder,
    _slot: Slot<Holder>,
    _reserved: Option<OwnedSemaphorePermit>,
    _descriptor: Option<Descriptor>,
    /// The error that all of the connection's calls get, if the connection is over the limit.
    pub(super) refusal: Option<Status>,
}

#[derive(Debug)]
pub(super) struct Limits {
    connections: Slots<Holder>,
    refusals: Slots<Holder>,
    calls: Slots<Holder>,
    call_rates: Buckets<Holder>,
    /// The connections that each role can have even if clients have used up the node's file descriptors.
    reserved_for_viewers: Arc<Semaphore>,
    reserved_for_operators: Arc<Semaphore>,
    pub(super) handshakes: Handshakes,
    log_rate: Mutex<TokenBucket>,
}

impl Limits {
    pub(super) fn new() -> Self {
        Self {
            connections: Slots::default(),
            refusals: Slots::default(),
            calls: Slots::default(),
            call_rates: Buckets::new(CALL_RATE),
            reserved_for_viewers: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
            reserved_for_operators: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
            handshakes: Handshakes::default(),
            log_rate: Mutex::new(TokenBucket::new(LOG_RATE, now())),
        }
    }

    pub(super) fn may_log_refusal(&self) -> bool {
        self.log_rate.lock().take(1, now())
    }

    /// Admits a connection. Returns `None` if there is not even room to refuse the connection with a reason.
    pub(super) fn admit_connection(&self, holder: Holder, role: Role) -> Option<ConnectionPermit> {
        let reserve = match role {
            Role::Viewer => &self.reserved_for_viewers,
            Role::Operator => &self.reserved_for_operators,
        };
        let reserved = Arc::clone(reserve).try_acquire_owned().ok();
        let descriptor = if reserved.is_some() { None } else { Some(Descriptor::reserve()?) };
        let (slot, refusal) = match self.connections.enter(holder, CONNECTIONS_MAX) {
            Some(slot) => (slot, None),
            None => {
                let why =
                    format!("this certificate has {CONNECTIONS_MAX} connections to the node, which is the limit: close one");
                (self.refusals.enter(holder, REFUSALS_MAX)?, Some(Status::unavailable(why)))
            }
        };
        Some(ConnectionPermit { holder, _slot: slot, _reserved: reserved, _descriptor: descriptor, refusal })
    }

    /// Admits a call. The slot must be kept until the call has ended.
    pub(super) fn admit_call(&self, holder: Holder) -> Result<Slot<Holder>, Status> {
        if !self.call_rates.take(holder, now()) {
            return Err(Status::resource_exhausted(format!(
                "too many operator requests: the limit is {} per second for each certificate",
                CALL_RATE.per_second
            )));
        }
        self.calls.enter(holder, CALLS_MAX).ok_or_else(|| {
            Status::resource_exhausted(format!("this certificate has {CALLS_MAX} open calls, which is the limit: end one"))
        })
    }
}

/// The TLS handshakes in progress, oldest first.
///
/// Their callers are not known yet, so a new one is never refused: that would let anybody block the port with idle connections.
/// At the limit, it replaces the oldest one from the address that has the most.
#[derive(Debug, Default)]
pub(super) struct Handshakes(Mutex<Vec<(IpAddr, CancellationToken)>>);

impl Handshakes {
    /// Registers a handshake. The token is cancelled if the handshake is evicted. Cancel it when the handshake has ended.
    pub(super) fn begin(&self, remote: IpAddr) -> CancellationToken {
        let mut pending = self.0.lock();
        pending.retain(|(_, ended)| !ended.is_cancelled());
        if pending.len() >= HANDSHAKES_MAX {
            let mut sources: Vec<IpAddr> = pending.iter().map(|(source, _)| *source).collect();
            sources.sort_unstable();
            let busiest = sources.chunk_by(|a, b| a == b).max_by_key(|same| same.len()).map(|same| same[0]);
            if let Some(oldest) = pending.iter().position(|(source, _)| Some(*source) == busiest) {
                pending.remove(oldest).1.cancel();
            }
        }
        let token = CancellationToken::new();
        pending.push((source_of(remote), token.clone()));
        token
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_certificate_has_its_own_open_calls() {
        let (limits, busy) = (Limits::new(), Holder([1; 32]));
        let mut open = Vec::new();
        for _ in 0..CALLS_MAX {
            tokio::time::advance(Duration::from_secs(1)).await;
            open.push(limits.admit_call(busy).expect("below the limit"));
        }
        assert!(limits.admit_call(busy).is_err_and(|refusal| refusal.message().contains("512 open calls")));
        assert!(limits.admit_call(Holder([2; 32])).is_ok());
        open.pop();
        assert!(limits.admit_call(busy).is_ok());
    }

    #[test]
    fn a_flood_of_handshakes_replaces_only_its_own() {
        let handshakes = Handshakes::default();
        let other = handshakes.begin([192, 0, 2, 1].into());
        let flood: Vec<_> = (0..2 * HANDSHAKES_MAX).map(|_| handshakes.begin([192, 0, 2, 2].into())).collect();
        let (replaced, pending) = flood.split_at(HANDSHAKES_MAX + 1);
        assert!(replaced.iter().all(CancellationToken::is_cancelled));
        assert!(!other.is_cancelled() && !pending.iter().any(CancellationToken::is_cancelled));
    }
}
