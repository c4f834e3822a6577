//! The TLS profile of tx3 (`tx3.md` section 3.2). A certificate is authenticated by its digest, and its issuer is
//! ignored.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use causeway_proto::tx3::CertDigest;
use rustls::client::Resumption;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, aws_lc_rs};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{AlertDescription, CertificateError, CipherSuite, ClientConfig, DistinguishedName, Error, OtherError, ServerConfig};

use super::error::WrongPeer;
use super::identity::Identity;
use crate::verify_signatures;

/// The TLS server name (SNI) of all tx3 connections.
pub const SERVER_NAME: &str = "tx3";

/// The cipher suites that the original tx3 tools support.
const CIPHER_SUITES: [CipherSuite; 2] = [CipherSuite::TLS13_CHACHA20_POLY1305_SHA256, CipherSuite::TLS13_AES_256_GCM_SHA384];

/// The peers that a server accepts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Admitted {
    /// Any peer that presents a certificate and proves possession of its key.
    #[default]
    Everybody,
    /// Only peers with one of these certificate digests.
    These(Arc<BTreeSet<CertDigest>>),
}

impl Admitted {
    /// Returns whether `peer` is accepted.
    #[must_use]
    pub fn has(&self, peer: &CertDigest) -> bool {
        match self {
            Self::Everybody => true,
            Self::These(these) => these.contains(peer),
        }
    }
}

/// Builds the rustls configurations that tx3 requires, for one identity.
///
/// Peers are authenticated by certificate digest, and the issuer is ignored. Relays use this type directly;
/// applications normally use [`Peer`](super::Peer).
#[derive(Clone, Debug)]
pub struct TlsProfile {
    identity: Identity,
    provider: Arc<CryptoProvider>,
}

impl TlsProfile {
    /// Creates a profile that presents `identity`.
    #[must_use]
    pub fn new(identity: Identity) -> Self {
        let mut provider = aws_lc_rs::default_provider();
        provider.cipher_suites.retain(|suite| CIPHER_SUITES.contains(&suite.suite()));
        Self { identity, provider: Arc::new(provider) }
    }

    /// Returns the identity that the profile presents.
    #[must_use]
    pub const fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Returns a client configuration that accepts only the certificate `expected`. Any other fails with [`WrongPeer`].
    ///
    /// # Errors
    ///
    /// Returns an error if rustls rejects the configuration.
    pub fn client(&self, expected: CertDigest, alpn: &[&[u8]]) -> Result<Arc<ClientConfig>, Error> {
        let verifier = ServerVerifier { expected, algorithms: self.provider.signature_verification_algorithms };
        let mut config = ClientConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_client_auth_cert(vec![self.identity.certificate().clone()], self.identity.key().into())?;
        // All servers share one name, so one server's session ticket would be sent to another and identify the client.
        config.resumption = Resumption::disabled();
        config.alpn_protocols = alpn.iter().map(|name| name.to_vec()).collect();
        Ok(Arc::new(config))
    }

    /// Returns a server configuration. Clients must offer one of the protocols in `alpn`, or none at all.
    ///
    /// # Errors
    ///
    /// Returns an error if rustls rejects the configuration.
    pub fn server(&self, admitted: Admitted, alpn: &[&[u8]]) -> Result<Arc<ServerConfig>, Error> {
        let verifier = ClientVerifier { admitted, algorithms: self.provider.signature_verification_algorithms };
        let mut config = ServerConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(Arc::new(verifier))
            .with_single_cert(vec![self.identity.certificate().clone()], self.identity.key().into())?;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        config.alpn_protocols = alpn.iter().map(|name| name.to_vec()).collect();
        Ok(Arc::new(config))
    }
}

/// Returns the mismatch if a handshake failed because a different peer answered.
pub(super) fn wrong_peer(error: &io::Error) -> Option<WrongPeer> {
    match error.get_ref()?.downcast_ref::<Error>()? {
        Error::InvalidCertificate(CertificateError::Other(OtherError(why))) => why.downcast_ref::<WrongPeer>().copied(),
        _ => None,
    }
}

/// Whether the server supports none of the requested ALPN names.
pub(super) fn has_no_service(error: &io::Error) -> bool {
    let error = error.get_ref().and_then(|error| error.downcast_ref::<Error>());
    matches!(error, Some(Error::AlertReceived(AlertDescription::NoApplicationProtocol)))
}

#[derive(Debug)]
struct ServerVerifier {
    expected: CertDigest,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let found = CertDigest::of(end_entity);
        if found == self.expected {
            return Ok(ServerCertVerified::assertion());
        }
        let why = WrongPeer { expected: self.expected, found };
        Err(Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(why)))))
    }

    verify_signatures!();
}

#[derive(Debug)]
struct ClientVerifier {
    admitted: Admitted,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if self.admitted.has(&CertDigest::of(end_entity)) {
            Ok(ClientCertVerified::assertion())
        } else {
            // The peer receives the alert "access denied".
            Err(Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure))
        }
    }

    verify_signatures!();
}
