//! Verifies peers' certificates against the fleet's CA, and records which mesh key a refused certificate was derived from.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use causeway_proto::id::NodeId;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, SignatureScheme};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::identity_of;
use crate::base::identity::fleet_ca::fingerprint_of_common_name;

/// The fingerprint in the issuer name of a certificate that did not verify.
pub(super) type SeenIssuer = Arc<OnceLock<String>>;

/// Refuses evicted nodes with a distinct TLS alert, so that a node that was down during its eviction learns of it.
#[derive(Debug)]
pub(super) struct MemberVerifier {
    pub(super) evicted: BTreeSet<NodeId>,
    /// The evicted node that tried to connect, if any.
    pub(super) refused: Arc<OnceLock<NodeId>>,
    pub(super) inner: NamingVerifier<dyn ClientCertVerifier>,
}

/// Delegates to the inner verifier, and records the issuer of a rejected certificate so that the error can name the wrong mesh
/// key.
#[derive(Debug)]
pub(super) struct NamingVerifier<V: ?Sized> {
    pub(super) issuer: SeenIssuer,
    pub(super) inner: Arc<V>,
}

impl<V: ?Sized> NamingVerifier<V> {
    fn note_issuer(&self, certificate: &[u8]) {
        if let Some(fingerprint) = issuer_of(certificate) {
            self.issuer.get_or_init(|| fingerprint);
        }
    }
}

/// The mesh key fingerprint in a certificate's issuer name.
pub(super) fn issuer_of(certificate: &[u8]) -> Option<String> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let name = parsed.issuer().iter_common_name().next()?.as_str().ok()?;
    fingerprint_of_common_name(name).map(str::to_owned)
}

/// Implements the signature methods of both verifier traits by delegating to the inner verifier.
macro_rules! signatures_by_inner {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            dss: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            self.inner.verify_tls12_signature(message, cert, dss)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            dss: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            self.inner.verify_tls13_signature(message, cert, dss)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.inner.supported_verify_schemes()
        }
    };
}

impl ServerCertVerifier for NamingVerifier<WebPkiServerVerifier> {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.inner
            .verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
            .inspect_err(|_| self.note_issuer(end_entity))
    }

    signatures_by_inner!();
}

impl ClientCertVerifier for MemberVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let verified = self.inner.verify_client_cert(end_entity, intermediates, now)?;
        match identity_of(end_entity).filter(|peer| self.evicted.contains(&peer.node_id)) {
            None => Ok(verified),
            Some(peer) => {
                self.refused.get_or_init(|| peer.node_id);
                Err(CertificateError::Revoked.into())
            }
        }
    }

    signatures_by_inner!();
}

impl ClientCertVerifier for NamingVerifier<dyn ClientCertVerifier> {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        // No hints: a client with one certificate has nothing to choose, and hints would make it send none on a mismatch.
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.inner.verify_client_cert(end_entity, intermediates, now).inspect_err(|_| self.note_issuer(end_entity))
    }

    signatures_by_inner!();
}
