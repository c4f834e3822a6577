//! The relay's certificates: the one that all nodes of the fleet share, and perhaps one of this node's own (`tx3.md` section 5.2).

use std::sync::Arc;
use std::time::Duration;

use causeway_client::tx3::{CertDigest, Identity};
use causeway_control::{AdminError, Secret, Secrets};
use parking_lot::Mutex;
use tokio::time::sleep;
use zeroize::Zeroizing;

use super::relay::Relay;
use super::served::Served;

/// Between attempts to give the fleet a certificate.
const OFFER_PAUSE: Duration = Duration::from_millis(500);

/// Attempts that may fail before operators hear of it: a fleet that has just formed needs a moment.
const FAILURES_QUIET: u32 = 20;

/// Why the relay has no certificate, for operators.
pub(super) type Missing = Arc<Mutex<Option<String>>>;

/// Keeps the relay's certificates as the fleet has them.
pub(super) struct Identities<Publish> {
    pub(super) relay: Arc<Relay>,
    /// Of this node alone.
    pub(super) own: Option<Identity>,
    pub(super) fleet: Secrets,
    pub(super) missing: Missing,
    /// Tells by which one the relay is to be named from now on.
    pub(super) publish: Publish,
}

impl<Publish: Fn(CertDigest)> Identities<Publish> {
    /// Serves whatever the fleet has, and gives it a certificate if it has none.
    pub(super) async fn keep(mut self) {
        let mut failures = 0;
        loop {
            let known = self.fleet.known();
            let shared: Vec<Identity> =
                known.iter().flatten().filter_map(|secret| Identity::from_pem(&secret.value).ok()).collect();
            let served = self.own.iter().chain(&shared).map(Served::new).filter_map(Result::ok).collect();
            self.relay.serve_as(served);
            // The newest is the one that is to stay.
            if let Some(named) = shared.last().or(self.own.as_ref()) {
                (self.publish)(named.digest());
                *self.missing.lock() = None;
            }
            let offered = if known.is_some_and(|known| known.is_empty()) { self.offer().await } else { Ok(()) };
            failures = if offered.is_err() { failures + 1 } else { 0 };
            if let (Err(why), None, FAILURES_QUIET..) = (offered, &self.own, failures) {
                *self.missing.lock() = Some(format!("the tx3 relay has no certificate, so no target can register: {why}"));
            }
            tokio::select! {
                () = self.fleet.changed() => {}
                () = sleep(OFFER_PAUSE), if failures > 0 => {}
            }
        }
    }

    async fn offer(&self) -> Result<(), AdminError> {
        let made = || Identity::generate().map_err(|error| AdminError::Unavailable(error.to_string()));
        let identity = self.own.clone().map_or_else(made, Ok)?;
        let value = Zeroizing::new(identity.expose_pem().as_bytes().to_vec());
        self.fleet.put_first(&Secret { name: identity.digest().to_string(), value }).await
    }
}
