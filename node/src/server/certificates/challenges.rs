//! The responses to pending ACME challenges, which the listeners serve.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;
use rustls::sign::CertifiedKey;

use crate::server::listener::gate::Gate;

/// The protocol of a TLS-ALPN-01 challenge (RFC 8737).
pub(crate) const ACME_TLS: &[u8] = b"acme-tls/1";

/// The path prefix of HTTP-01 challenges (RFC 8555 section 8.3).
pub(crate) const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";

/// The challenges of the order under way: at most one per domain.
#[derive(Debug, Default)]
pub(crate) struct Challenges {
    /// HTTP-01: token to key authorization.
    tokens: RwLock<BTreeMap<String, String>>,
    /// TLS-ALPN-01: domain to certificate.
    certificates: RwLock<BTreeMap<String, Arc<CertifiedKey>>>,
    /// The gate of the DERP listener, which serves the TLS-ALPN-01 challenges.
    gate: Arc<Gate>,
}

impl Challenges {
    /// The answer to an HTTP-01 challenge.
    #[must_use]
    pub(crate) fn answer(&self, token: &str) -> Option<String> {
        self.tokens.read().get(token).cloned()
    }

    /// The answer to a TLS-ALPN-01 challenge; `server_name` as rustls gives it, in lower case.
    pub(super) fn certificate(&self, server_name: &str) -> Option<Arc<CertifiedKey>> {
        self.certificates.read().get(server_name).cloned()
    }

    pub(super) fn expect_token(&self, token: String, answer: String) {
        self.tokens.write().insert(token, answer);
    }

    /// Registers a TLS-ALPN-01 challenge. If the DERP listener is closed, opens it for the ACME
    /// server only.
    pub(super) fn expect_handshake(&self, domain: &str, certificate: Arc<CertifiedKey>) {
        self.certificates.write().insert(domain.to_ascii_lowercase(), certificate);
        self.gate.set_for_directory(true);
    }

    /// The gate that opens and closes the DERP listener.
    #[must_use]
    pub(crate) fn gate(&self) -> Arc<Gate> {
        Arc::clone(&self.gate)
    }

    /// Removes all challenges, once validation or the order has ended.
    pub(super) fn clear(&self) {
        self.tokens.write().clear();
        self.certificates.write().clear();
        self.gate.set_for_directory(false);
    }
}
