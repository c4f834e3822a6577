//! The operator API's access to the relay.

use std::sync::Arc;

use causeway_proto::quicpipe::RegistrationId;
use causeway_rpc::v1;

use super::fleet::Fleet;

/// A handle to the running relay. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct QuicpipeAdmin(pub(super) Arc<Fleet>);

impl QuicpipeAdmin {
    /// The relay's counters, and the details of `registration` if it is on this node.
    #[must_use]
    pub(crate) fn status(&self, registration: Option<&RegistrationId>) -> v1::QuicpipeStatus {
        let fleet = &self.0;
        fleet.count_kernel();
        v1::QuicpipeStatus {
            registrations: fleet.registrations.count() as u64,
            datagrams: fleet.metrics.datagrams().collect(),
            forwarded_bytes: fleet.metrics.forwarded_bytes(),
            peer: registration.and_then(|id| fleet.registrations.describe(id)),
            xdp: Some(v1::QuicpipeXdp {
                state: fleet.xdp.state(),
                ways: fleet.registrations.flows() as u64,
                counts: fleet.xdp.counts().collect(),
            }),
        }
    }
}
