//! Verifies server certificates, and extracts the server's DERP key from them (`derp.md` sections 4.3 and 11).

use std::fmt;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use causeway_proto::derp::meta_cert::{self, MetaCert};
use causeway_proto::text;
use causeway_secret_file::input;
use data_encoding::HEXLOWER_PERMISSIVE;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{ClientHello, ParsedCertificate};
use rustls::{CertificateError, ClientConfig, Error, OtherError, RootCertStore};
use sha2::{Digest, Sha256};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::error::ConfigError;

/// What a `CertName` that pins a certificate starts with.
pub(crate) const PIN_PREFIX: &str = "sha256-raw:";

/// The certificates that a client trusts for TLS.
///
/// Creating a `Trust` may read files. Cloning is cheap, so share one between clients.
#[derive(Clone)]
pub struct Trust {
    provider: Arc<CryptoProvider>,
    anchor: Anchor,
    /// The shared configuration for servers that have no `CertName` in the DERP map, which is nearly all of them.
    config: Arc<ClientConfig>,
}

#[derive(Clone)]
enum Anchor {
    Roots(Roots),
    Nobody,
}

/// The trusted root certificates.
#[derive(Debug, Clone)]
struct Roots {
    verifier: Arc<WebPkiServerVerifier>,
    /// The root certificates themselves, to accept a server that presents one of them. `openssl req -x509` creates server
    /// certificates that are their own CA, which `verifier` rejects.
    certificates: Arc<[CertificateDer<'static>]>,
}

impl Trust {
    /// Trusts the system's root certificates, which are read once per process.
    ///
    /// # Errors
    ///
    /// Returns [`ConfigError::NoSystemRoots`] if there are none.
    pub fn system() -> Result<Self, ConfigError> {
        static SYSTEM: OnceLock<Trust> = OnceLock::new();
        if let Some(trust) = SYSTEM.get() {
            return Ok(trust.clone());
        }
        let trust = Self::read_system()?;
        Ok(SYSTEM.get_or_init(|| trust).clone())
    }

    /// Returns the default trust for a server: the system's roots, unless `cert_name` pins the certificate. A pin thus also works
    /// on a machine without root certificates.
    pub(crate) fn default_for(cert_name: &str) -> Result<Self, ConfigError> {
        // This does not disable verification: `config_for` checks the certificate against the pin.
        if cert_name.starts_with(PIN_PREFIX) { Self::insecure_for_tests() } else { Self::system() }
    }

    fn read_system() -> Result<Self, ConfigError> {
        let found = rustls_native_certs::load_native_certs();
        let mut roots = RootCertStore::empty();
        let (added, _) = roots.add_parsable_certificates(found.certs.iter().cloned());
        if added == 0 {
            let why: Vec<String> = found.errors.iter().map(ToString::to_string).collect();
            return Err(ConfigError::NoSystemRoots(why.join("; ")));
        }
        Self::roots_and_servers(roots, found.certs)
    }

    /// Trusts only the certificates in a PEM file, and not the system's roots.
    ///
    /// # Errors
    ///
    /// Returns [`ConfigError::CaFileRead`] or [`ConfigError::CaFileContent`] if the file is unreadable or invalid.
    pub fn ca_file(path: impl AsRef<Path>) -> Result<Self, ConfigError> {
        let path = path.as_ref();
        Self::ca_pem(
            path,
            input::read(path, input::BUNDLE).map_err(|source| ConfigError::CaFileRead { path: path.to_owned(), source })?,
        )
    }

    /// As [`Self::ca_file`], with the file's contents. `path` only appears in errors.
    #[doc(hidden)]
    pub fn ca_pem(path: &Path, contents: Vec<u8>) -> Result<Self, ConfigError> {
        let pem = text::pem(contents);
        let content = |why: String| ConfigError::CaFileContent { path: path.to_owned(), why };
        let mut roots = RootCertStore::empty();
        let mut certificates = Vec::new();
        for certificate in CertificateDer::pem_slice_iter(&pem) {
            let certificate = certificate.map_err(|e| content(e.to_string()))?;
            roots.add(certificate.clone()).map_err(|e| content(e.to_string()))?;
            certificates.push(certificate);
        }
        if roots.is_empty() {
            return Err(content("no certificate found".to_owned()));
        }
        Self::roots_and_servers(roots, certificates)
    }

    /// Trusts only the given root certificates.
    ///
    /// # Errors
    ///
    /// Returns [`ConfigError::Tls`] if rustls rejects them, for example because the store is empty.
    pub fn roots(roots: RootCertStore) -> Result<Self, ConfigError> {
        Self::roots_and_servers(roots, Vec::new())
    }

    /// Trusts these roots, and any server that presents one of `certificates` as its own.
    fn roots_and_servers(roots: RootCertStore, certificates: Vec<CertificateDer<'static>>) -> Result<Self, ConfigError> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider))
            .build()
            .map_err(|e| ConfigError::Tls(Error::General(e.to_string())))?;
        Self::new(provider, Anchor::Roots(Roots { verifier, certificates: certificates.into() }))
    }

    /// Disables certificate verification, except for pinned certificates.
    ///
    /// This is insecure: use it only for tests and development on loopback.
    ///
    /// # Errors
    ///
    /// Returns [`ConfigError::Tls`] if rustls rejects the configuration.
    pub fn insecure_for_tests() -> Result<Self, ConfigError> {
        Self::new(Arc::new(rustls::crypto::aws_lc_rs::default_provider()), Anchor::Nobody)
    }

    fn new(provider: Arc<CryptoProvider>, anchor: Anchor) -> Result<Self, ConfigError> {
        let rule = match &anchor {
            Anchor::Roots(roots) => Rule::Roots { roots: roots.clone(), name: None },
            Anchor::Nobody => Rule::Anybody,
        };
        let config = client_config(&provider, rule)?;
        Ok(Self { provider, anchor, config })
    }

    /// Returns a rustls configuration that applies this trust, for use with any protocol.
    #[must_use]
    pub fn client_config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.config)
    }

    /// The configuration for one server: `cert_name` is the map's `CertName` (empty: none), `node` names it in errors.
    pub(crate) fn config_for(&self, node: &str, cert_name: &str, insecure: bool) -> Result<Arc<ClientConfig>, ConfigError> {
        if cert_name.is_empty() && !insecure {
            return Ok(Arc::clone(&self.config));
        }
        client_config(&self.provider, self.rule_for(node, cert_name, insecure)?)
    }

    /// The verifier of [`Self::config_for`], for use after a handshake.
    pub(crate) fn verifier_for(&self, node: &str, cert_name: &str) -> Result<impl ServerCertVerifier + use<>, ConfigError> {
        Ok(Verifier { rule: self.rule_for(node, cert_name, false)?, algorithms: self.provider.signature_verification_algorithms })
    }

    fn rule_for(&self, node: &str, cert_name: &str, insecure: bool) -> Result<Rule, ConfigError> {
        Ok(match (cert_name.strip_prefix(PIN_PREFIX), &self.anchor) {
            (Some(hex), _) => Rule::Pinned(parse_pin(hex).ok_or_else(|| ConfigError::Pin { node: node.to_owned() })?),
            (None, Anchor::Roots(roots)) if !insecure => {
                Rule::Roots { roots: roots.clone(), name: (!cert_name.is_empty()).then(|| server_name(cert_name)).transpose()? }
            }
            (None, _) => Rule::Anybody,
        })
    }
}

impl fmt::Debug for Trust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.anchor {
            Anchor::Roots(_) => "Trust(roots)",
            Anchor::Nobody => "Trust(anybody: insecure)",
        })
    }
}

fn client_config(provider: &Arc<CryptoProvider>, rule: Rule) -> Result<Arc<ClientConfig>, ConfigError> {
    let verifier = Verifier { rule, algorithms: provider.signature_verification_algorithms };
    let mut config = ClientConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(&[&rustls::version::TLS13, &rustls::version::TLS12])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    // A DERP connection lives long and its server sends no tickets: a session cache would only cost memory.
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

/// Returns a configuration that accepts any certificate, for a server that proves its identity by other means.
pub(crate) fn config_for_anybody() -> Result<ClientConfig, ConfigError> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    client_config(&provider, Rule::Anybody).map(Arc::unwrap_or_clone)
}

/// Parses a DNS name or an IP address, with or without brackets.
pub(crate) fn server_name(text: &str) -> Result<ServerName<'static>, ConfigError> {
    let bare = text.strip_prefix('[').and_then(|t| t.strip_suffix(']')).unwrap_or(text);
    ServerName::try_from(bare.to_owned()).map_err(|_| ConfigError::ServerName(text.to_owned()))
}

fn parse_pin(hex: &str) -> Option<[u8; 32]> {
    HEXLOWER_PERMISSIVE.decode(hex.as_bytes()).ok()?.try_into().ok()
}

/// Finds the MetaCert, an extra certificate in which a DERP server sends its public key. Its validity is never checked.
pub(crate) fn find_meta_cert(certificates: &[CertificateDer<'_>]) -> Option<MetaCert> {
    certificates.iter().find_map(|der| {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        MetaCert::parse(common_name(&certificate)?, certificate.raw_serial())
    })
}

fn common_name<'a>(certificate: &'a X509Certificate<'_>) -> Option<&'a str> {
    certificate.subject().iter_common_name().next()?.as_str().ok()
}

fn is_meta_cert(der: &CertificateDer<'_>) -> bool {
    X509Certificate::from_der(der).is_ok_and(|(_, c)| common_name(&c).is_some_and(meta_cert::is_meta_cert))
}

/// Returns whether a client offers `protocol` in ALPN.
#[must_use]
pub fn offers_alpn(hello: &ClientHello<'_>, protocol: &[u8]) -> bool {
    hello.alpn().is_some_and(|mut offered| offered.any(|name| name == protocol))
}

/// Implements the signature methods of a client or server certificate verifier that has a field `algorithms`.
#[doc(hidden)]
#[macro_export]
macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            rustls::crypto::verify_tls12_signature(message, certificate, signed, &self.algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            rustls::crypto::verify_tls13_signature(message, certificate, signed, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

/// Verifies a server's certificate by one rule. Under every rule, the server must hold the certificate's private key.
#[derive(Debug)]
struct Verifier {
    rule: Rule,
    algorithms: WebPkiSupportedAlgorithms,
}

#[derive(Debug)]
enum Rule {
    /// Accepts any certificate.
    Anybody,
    /// Requires a chain to a root. The certificate must be valid for `name` if set, otherwise for the dialled name.
    Roots { roots: Roots, name: Option<ServerName<'static>> },
    /// Requires the certificate with this hash. It must be the only one apart from a MetaCert, be currently valid, and
    /// carry the dialled name.
    Pinned([u8; 32]),
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match &self.rule {
            Rule::Anybody => Ok(ServerCertVerified::assertion()),
            Rule::Roots { roots, name } => {
                let name = name.as_ref().unwrap_or(server_name);
                if roots.certificates.contains(end_entity) {
                    verify_trusted_itself(end_entity, name, now)
                } else {
                    let verified = roots.verifier.verify_server_cert(end_entity, intermediates, name, ocsp_response, now);
                    verified.map_err(|error| explained(error, end_entity))
                }
            }
            Rule::Pinned(hash) => verify_pinned(hash, end_entity, intermediates, server_name, now),
        }
    }

    verify_signatures!();
}

fn verify_pinned(
    hash: &[u8; 32],
    end_entity: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    server_name: &ServerName<'_>,
    now: UnixTime,
) -> Result<ServerCertVerified, Error> {
    if !intermediates.iter().all(is_meta_cert) {
        return Err(refuse("the server presented several certificates, but a single one is pinned"));
    }
    if <[u8; 32]>::from(Sha256::digest(end_entity)) != *hash {
        return Err(refuse("the server's certificate does not match the pinned hash"));
    }
    let (_, parsed) = X509Certificate::from_der(end_entity).map_err(|_| CertificateError::BadEncoding)?;
    verify_dates(&parsed, now)?;
    verify_server_name(&ParsedCertificate::try_from(end_entity)?, server_name)?;
    Ok(ServerCertVerified::assertion())
}

fn verify_dates(certificate: &X509Certificate<'_>, now: UnixTime) -> Result<(), Error> {
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now < certificate.validity().not_before.timestamp() {
        return Err(CertificateError::NotValidYet.into());
    }
    if now > certificate.validity().not_after.timestamp() {
        return Err(CertificateError::Expired.into());
    }
    Ok(())
}

/// Accepts a server certificate that is itself trusted, even if it is a CA, as Go and OpenSSL do. It needs no issuer,
/// but everything else is checked.
fn verify_trusted_itself(
    certificate: &CertificateDer<'_>,
    server_name: &ServerName<'_>,
    now: UnixTime,
) -> Result<ServerCertVerified, Error> {
    let (_, parsed) = X509Certificate::from_der(certificate).map_err(|_| CertificateError::BadEncoding)?;
    verify_dates(&parsed, now)?;
    let usage = parsed.extended_key_usage().map_err(|_| CertificateError::BadEncoding)?;
    if usage.is_some_and(|usage| !usage.value.any && !usage.value.server_auth) {
        return Err(CertificateError::InvalidPurpose.into());
    }
    verify_server_name(&ParsedCertificate::try_from(certificate)?, server_name)?;
    Ok(ServerCertVerified::assertion())
}

/// Replaces the verifier's obscure error for a server that presents a CA certificate.
fn explained(error: Error, certificate: &CertificateDer<'_>) -> Error {
    let is_odd = matches!(error, Error::InvalidCertificate(CertificateError::Other(_)));
    if is_odd && X509Certificate::from_der(certificate).is_ok_and(|(_, certificate)| certificate.is_ca()) {
        return refuse(
            "the server presented a CA certificate (CA:TRUE): expected CA:FALSE, or this exact certificate in the CA file or the system's roots",
        );
    }
    error
}

fn refuse(why: &'static str) -> Error {
    CertificateError::Other(OtherError(Arc::new(std::io::Error::other(why)))).into()
}
