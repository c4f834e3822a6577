//! Peer configuration.

use std::path::Path;
use std::sync::Arc;

use causeway_proto::quicpipe::{PeerKey, RegistrationId};
use rustls::sign::CertifiedKey;

use super::register::certified;
use crate::endpoint::Endpoint;
use crate::error::ConfigError;
use crate::tls::Trust;

/// Default number of concurrent connections for which a peer registers ids.
const CONNECTIONS: u32 = 8;

/// Configures and registers a [`Peer`](super::Peer). Created by [`Peer::at`](super::Peer::at).
#[derive(Clone, Debug)]
pub struct PeerBuilder {
    pub(super) relays: Vec<Endpoint>,
    pub(super) trust: Option<Trust>,
    pub(super) token: Option<String>,
    pub(super) certificate: Option<Arc<CertifiedKey>>,
    pub(super) key: PeerKey,
    pub(super) connections: u32,
    pub(super) only: Option<RegistrationId>,
}

impl PeerBuilder {
    pub(super) fn at(relay: Endpoint) -> Self {
        let (relays, key) = (vec![relay], PeerKey::generate());
        Self { relays, trust: None, token: None, certificate: None, key, connections: CONNECTIONS, only: None }
    }

    /// Adds a fallback relay, which is tried if the earlier ones fail.
    #[must_use]
    pub fn or_at(mut self, relay: Endpoint) -> Self {
        self.relays.push(relay);
        self
    }

    /// Verifies relays with `trust` instead of the system's root certificates.
    #[must_use]
    pub fn trust(mut self, trust: Trust) -> Self {
        self.trust = Some(trust);
        self
    }

    /// Authenticates to the relay with an access token. See [`TokenKey`](super::TokenKey).
    #[must_use]
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.token = Some(token.into());
        self
    }

    /// Authenticates to the relay with a client certificate from a CA that the relay trusts.
    ///
    /// Both files are PEM. Intermediate certificates may follow the leaf certificate.
    ///
    /// # Errors
    ///
    /// Returns [`ConfigError::KeyFile`] if a file is unreadable or invalid, or the key does not match the certificate.
    pub fn certificate(mut self, certificate: impl AsRef<Path>, key: impl AsRef<Path>) -> Result<Self, ConfigError> {
        self.certificate = Some(Arc::new(certified(certificate.as_ref(), key.as_ref())?));
        Ok(self)
    }

    /// Whether the peer has a credential.
    pub(super) const fn is_named(&self) -> bool {
        self.token.is_some() || self.certificate.is_some()
    }

    /// Reuses the key of an earlier peer, and with it the registration ID. Only one peer may use a key at a time.
    #[must_use]
    pub fn key(mut self, key: PeerKey) -> Self {
        self.key = key;
        self
    }

    /// Sets the maximum number of concurrent connections. Defaults to 8.
    ///
    /// The limit is 32, or 2 without a token or certificate.
    #[must_use]
    pub const fn connections(mut self, most: u32) -> Self {
        self.connections = most;
        self
    }

    /// Accepts packets only from the peer with this registration ID.
    #[must_use]
    pub const fn only(mut self, peer: RegistrationId) -> Self {
        self.only = Some(peer);
        self
    }
}
