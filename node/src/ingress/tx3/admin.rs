//! The operator API's access to the relay.

use std::sync::Arc;

use causeway_client::tx3::CertDigest;
use causeway_rpc::wire::tunnels::ActiveTunnel;

use super::relay::Relay;

/// A handle to the running relay. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Tx3Admin(pub(super) Arc<Relay>);

impl Tx3Admin {
    /// Returns the digest of the certificate that invitations pin, once the relay has it.
    #[must_use]
    pub(crate) fn pinned_digest(&self) -> Option<CertDigest> {
        *self.0.pinned.lock()
    }

    pub(crate) fn active_tunnels(&self) -> Vec<ActiveTunnel> {
        self.0.active_tunnels()
    }

    /// Closes a target's registration and streams on this node. Returns whether it was registered.
    #[must_use]
    pub(crate) fn kick(&self, target: &CertDigest) -> bool {
        self.0.kick(target)
    }
}
