//! The tx3 relay's certificates: the one that all nodes of the fleet share, and optionally one for this node alone (`tx3.md`
//! section 5.2).

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use causeway_client::tx3::{CertDigest, Identity};
use causeway_control::{AdminError, Secret, Secrets};
use parking_lot::Mutex;
use tokio::time::sleep;
use zeroize::Zeroizing;

use super::relay::Relay;
use super::served::Served;

/// Interval between attempts to store a shared certificate in the fleet.
const OFFER_PAUSE: Duration = Duration::from_millis(500);

/// Interval between attempts to load or create the node's own certificate.
const FILE_RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Failed attempts before the problem is reported to operators. A fleet that has just formed needs a moment.
const FAILURES_QUIET: u32 = 20;

/// Why the relay has no certificate, for operators.
pub(super) type Missing = Arc<Mutex<Option<String>>>;

/// Keeps the relay's certificates in sync with those that the fleet stores.
pub(super) struct Identities<Publish> {
    pub(super) relay: Arc<Relay>,
    /// This node's own certificate.
    pub(super) own: Option<Identity>,
    /// The file from which `own` is loaded, or in which it is created, once it is needed.
    pub(super) own_file: Option<PathBuf>,
    /// The fleet's store of shared certificates. `None` on a node without a mesh key.
    pub(super) fleet: Option<Secrets>,
    pub(super) missing: Missing,
    /// Publishes the digest that identifies the relay from now on.
    pub(super) publish: Publish,
}

impl<Publish: Fn(CertDigest)> Identities<Publish> {
    /// Waits until the relay is in use, and then loads or creates its certificates. A node that serves no tunnels therefore
    /// stores no certificate.
    pub(super) async fn keep(mut self) {
        self.relay.access.until_in_use().await;
        while let (None, Some(file)) = (&self.own, &self.own_file) {
            match Identity::load_or_make(file) {
                Ok(own) => self.own = Some(own),
                Err(why) => {
                    self.report_missing(why);
                    sleep(FILE_RETRY_PAUSE).await;
                }
            }
        }
        match self.fleet.take() {
            Some(fleet) => self.follow(fleet).await,
            None => {
                self.serve(&[]);
                *self.relay.pinned.lock() = self.own.as_ref().map(Identity::digest);
            }
        }
    }

    /// Serves this node's own certificate and the `shared` ones.
    pub(super) fn serve(&self, shared: &[Identity]) {
        self.relay.serve_as(self.own.iter().chain(shared).map(Served::new).filter_map(Result::ok).collect());
        // Publish the newest certificate, which is the one that remains after a rotation.
        if let Some(named) = shared.last().or(self.own.as_ref()) {
            (self.publish)(named.digest());
            *self.missing.lock() = None;
        }
    }

    fn report_missing(&self, why: impl std::fmt::Display) {
        *self.missing.lock() = Some(format!("the tx3 relay has no certificate, so no target can register: {why}"));
    }

    /// Serves the fleet's certificates, and stores one if the fleet has none.
    async fn follow(&self, mut fleet: Secrets) {
        let mut failures = 0;
        loop {
            let known = fleet.known();
            let shared: Vec<Identity> =
                known.iter().flatten().filter_map(|secret| Identity::from_pem(&secret.value).ok()).collect();
            self.serve(&shared);
            *self.relay.pinned.lock() = shared.last().map(Identity::digest);
            let offered = if known.is_some_and(|known| known.is_empty()) { self.offer(&fleet).await } else { Ok(()) };
            failures = if offered.is_err() { failures + 1 } else { 0 };
            if let (Err(why), None, FAILURES_QUIET..) = (offered, &self.own, failures) {
                self.report_missing(why);
            }
            tokio::select! {
                () = fleet.changed() => {}
                () = sleep(OFFER_PAUSE), if failures > 0 => {}
            }
        }
    }

    async fn offer(&self, fleet: &Secrets) -> Result<(), AdminError> {
        let made = || Identity::generate().map_err(|error| AdminError::Unavailable(error.to_string()));
        let identity = self.own.clone().map_or_else(made, Ok)?;
        let value = Zeroizing::new(identity.expose_pem().as_bytes().to_vec());
        fleet.put_first(&Secret { name: identity.digest().to_string(), value }).await
    }
}
