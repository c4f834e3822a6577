//! The TLS server configurations for each of the relay's certificates.

use std::sync::Arc;

use causeway_client::tx3::{Admitted, CertDigest, Identity, TlsProfile};
use causeway_proto::tunnel::CREDENTIAL_ALPN;
use causeway_proto::tx3::control::ALPN;
use rustls::ServerConfig;

/// A certificate that targets may select by its digest, with its TLS configurations.
#[derive(Debug)]
pub(super) struct Served {
    pub(super) digest: CertDigest,
    /// The TLS configurations for Causeway's dialect and for the dialects of the original tx3 crate, in that order.
    pub(super) tls: [Arc<ServerConfig>; 2],
}

impl Served {
    /// # Errors
    /// The TLS library refuses the certificate.
    pub(super) fn new(identity: &Identity) -> Result<Self, rustls::Error> {
        let profile = TlsProfile::new(identity.clone());
        let tls = [profile.server(Admitted::Everybody, &[CREDENTIAL_ALPN, ALPN])?, profile.server(Admitted::Everybody, &[])?];
        Ok(Self { digest: identity.digest(), tls })
    }
}
