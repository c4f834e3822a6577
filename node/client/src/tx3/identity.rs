//! Certificates in the form that the original tx3 tools accept (`tx3.md` section 3.2), and the file that stores one.

use std::fmt;
use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;

use causeway_proto::text;
use causeway_proto::tx3::CertDigest;
use causeway_secret_file::input;
use data_encoding::{BASE64URL_NOPAD, HEXLOWER};
use rand::RngCore;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    PKCS_ECDSA_P256_SHA256, SanType,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use zeroize::Zeroizing;

use super::error::IdentityError;
use crate::private_file;

/// The name of the only CA that the original tx3 tools accept. Its private key is published in their source for that purpose, so
/// its signature proves nothing.
const ISSUER_NAME: &str = "Lair Well-Known Pseudo-Self-Signing CA";
const ISSUER_ORGANIZATION: &str = "Holochain Foundation";

/// The published private key of that CA, as PKCS #8 in hex.
const ISSUER_KEY: &str = "308187020100301306072a8648ce3d020106082a8648ce3d030107046d306b0201010420\
                          931384ca2472a1c8cb469424444eff6cec261ed91d2cb190ae5cf6de6e1a2903a144034200\
                          04d40de90f338d2f7ea38cc5fd34299c1193a8127221f1c64ccf668be2827d6a99\
                          bbb4bd9b2d2a854b5e81af940fcaada97db71aa14841aa20bed375b2b230c433";

/// Maximum size of an identity file.
const FILE_LEN_MAX: usize = 64 * 1024;

/// A certificate and its private key, which identify a peer. Cloning is cheap.
#[derive(Clone)]
pub struct Identity {
    certificate: CertificateDer<'static>,
    key: Arc<PrivatePkcs8KeyDer<'static>>,
    digest: CertDigest,
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Identity").field(&self.digest).finish()
    }
}

impl Identity {
    /// Generates a new key and a certificate that the original tx3 tools accept.
    ///
    /// # Errors
    ///
    /// Returns [`IdentityError::Make`] if certificate generation fails.
    pub fn generate() -> Result<Self, IdentityError> {
        let mut random = [0; 32];
        rand::rng().fill_bytes(&mut random);
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, "causeway tx3");
        params.subject_alt_names = vec![SanType::DnsName(format!("tx3{}3xt", BASE64URL_NOPAD.encode(&random)).try_into()?)];
        params.not_before = rcgen::date_time_ymd(1975, 1, 1);
        params.not_after = rcgen::date_time_ymd(4096, 1, 1);
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::Any, ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let certificate = params.signed_by(&key, &well_known_issuer()?)?;
        Ok(Self::new(certificate.der().clone(), key.serialize_der().into()))
    }

    /// Creates an identity from a DER certificate and its PKCS #8 private key.
    ///
    /// # Errors
    ///
    /// Returns [`IdentityError::Pair`] if the key does not match the certificate.
    pub fn from_der(certificate: Vec<u8>, key: Vec<u8>) -> Result<Self, IdentityError> {
        let identity = Self::new(certificate.into(), key.into());
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        rustls::sign::CertifiedKey::from_der(vec![identity.certificate.clone()], identity.key.clone_key().into(), &provider)
            .map_err(IdentityError::Pair)?;
        Ok(identity)
    }

    fn new(certificate: CertificateDer<'static>, key: PrivatePkcs8KeyDer<'static>) -> Self {
        let digest = CertDigest::of(&certificate);
        Self { certificate, key: Arc::new(key), digest }
    }

    /// Returns the SHA-256 digest of the certificate, which identifies the peer.
    #[must_use]
    pub const fn digest(&self) -> CertDigest {
        self.digest
    }

    /// Returns the certificate in DER.
    #[must_use]
    pub const fn certificate(&self) -> &CertificateDer<'static> {
        &self.certificate
    }

    pub(super) fn key(&self) -> PrivatePkcs8KeyDer<'static> {
        self.key.clone_key()
    }

    /// Returns the certificate and the private key as PEM.
    #[must_use]
    pub fn expose_pem(&self) -> Zeroizing<String> {
        let pem = |label: &str, der: &[u8]| {
            let text = Zeroizing::new(data_encoding::BASE64.encode(der));
            let lines = text.as_bytes().chunks(64).map(|line| String::from_utf8_lossy(line) + "\n");
            format!("-----BEGIN {label}-----\n{}-----END {label}-----\n", lines.collect::<String>())
        };
        Zeroizing::new(pem("CERTIFICATE", &self.certificate) + &pem("PRIVATE KEY", self.key.secret_pkcs8_der()))
    }

    /// Loads an identity from a PEM file, which must be accessible only by its owner.
    ///
    /// # Errors
    ///
    /// Returns an [`IdentityError`] if the file is unreadable, invalid or too permissive.
    pub fn load(path: &Path) -> Result<Self, IdentityError> {
        let io = |source| IdentityError::File { path: path.to_owned(), source };
        let metadata = fs::metadata(path).map_err(io)?;
        let wrong = |why: &str| IdentityError::Content { path: path.to_owned(), why: why.to_owned() };
        causeway_secret_file::check(&metadata).map_err(|exposed| wrong(&exposed.to_string()))?;
        if !metadata.is_file() {
            return Err(wrong("expected a PEM file with a certificate and its private key"));
        }
        let pem = Zeroizing::new(input::read(path, FILE_LEN_MAX).map_err(io)?);
        Self::from_pem(&pem).map_err(|error| wrong(&error.to_string()))
    }

    /// Parses a certificate and its private key, in the format of [`Self::expose_pem`].
    ///
    /// # Errors
    ///
    /// Returns [`IdentityError::Pem`] if either is missing, or [`IdentityError::Pair`] if they do not match.
    pub fn from_pem(pem: &[u8]) -> Result<Self, IdentityError> {
        let pem = Zeroizing::new(text::pem(pem.to_vec()));
        let certificate = CertificateDer::from_pem_slice(&pem).map_err(|_| IdentityError::Pem("PEM certificate"))?;
        let key = PrivatePkcs8KeyDer::from_pem_slice(&pem).map_err(|_| IdentityError::Pem("PEM private key (PKCS #8)"))?;
        Self::from_der(certificate.to_vec(), key.secret_pkcs8_der().to_vec())
    }

    /// Atomically saves the identity to a new file with mode 0600.
    ///
    /// # Errors
    ///
    /// Returns [`IdentityError::File`] if the file already exists or cannot be written.
    pub fn save_new(&self, path: &Path) -> Result<(), IdentityError> {
        let saved = private_file::save_new(path, self.expose_pem().as_bytes());
        saved.map_err(|source| IdentityError::File { path: path.to_owned(), source })
    }

    /// Loads the identity from a file, or generates and saves one if the file does not exist.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`Self::load`], [`Self::generate`] and [`Self::save_new`].
    pub fn load_or_make(path: &Path) -> Result<Self, IdentityError> {
        if !path.exists() {
            let made = Self::generate()?;
            match made.save_new(path) {
                Ok(()) => return Ok(made),
                // Another process created the file first.
                Err(IdentityError::File { source, .. }) if source.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error),
            }
        }
        Self::load(path)
    }
}

fn well_known_issuer() -> Result<Issuer<'static, KeyPair>, IdentityError> {
    let mut params = CertificateParams::default();
    // The issuer's name is compared byte for byte, so this order and the UTF-8 encoding matter.
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, ISSUER_NAME);
    params.distinguished_name.push(DnType::OrganizationName, ISSUER_ORGANIZATION);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = HEXLOWER.decode(ISSUER_KEY.as_bytes()).map_err(|_| rcgen::Error::CouldNotParseKeyPair)?;
    let key = KeyPair::from_pkcs8_der_and_sign_algo(&key.into(), &PKCS_ECDSA_P256_SHA256)?;
    Ok(Issuer::new(params, key))
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    use x509_parser::prelude::{FromDer, X509Certificate};

    use super::*;

    #[test]
    fn a_certificate_has_what_stock_programs_look_at() {
        let identity = Identity::generate().expect("made");
        let (_, certificate) = X509Certificate::from_der(identity.certificate()).expect("a certificate");
        assert_eq!(certificate.issuer().to_string(), format!("CN={ISSUER_NAME}, O={ISSUER_ORGANIZATION}"));
        let raw = certificate.issuer().as_raw();
        // Tag 12 is UTF8String; webpki compares the name's bytes.
        assert!(raw.windows(2 + ISSUER_NAME.len()).any(|part| part[0] == 12 && &part[2..] == ISSUER_NAME.as_bytes()));
        let usage = certificate.extended_key_usage().expect("readable").expect("there").value;
        assert!(usage.any && usage.client_auth && usage.server_auth);
        assert_eq!(certificate.validity().not_before.to_datetime().year(), 1975);
        assert_eq!(certificate.validity().not_after.to_datetime().year(), 4096);
        let names = certificate.subject_alternative_name().expect("readable").expect("there").value;
        let name = format!("{}", names.general_names[0]);
        assert!(names.general_names.len() == 1 && name.contains("tx3") && name.contains("3xt"), "{name}");
        assert_ne!(identity.digest(), Identity::generate().expect("made").digest());
    }

    #[test]
    fn a_file_is_its_owners_alone_and_is_never_overwritten() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("not there yet/peer.pem");
        let made = Identity::load_or_make(&path).expect("made");
        assert_eq!(fs::metadata(&path).expect("there").permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(path.parent().expect("a directory")).expect("listed").count(), 1, "nothing else is left");
        assert_eq!(Identity::load_or_make(&path).expect("kept").digest(), made.digest());
        assert!(matches!(made.save_new(&path), Err(IdentityError::File { .. })));

        fs::set_permissions(&path, Permissions::from_mode(0o644)).expect("changed");
        let error = Identity::load(&path).expect_err("others may read it").to_string();
        assert!(error.contains("peer.pem") && error.contains("chmod 600"), "{error}");
        let other = Identity::generate().expect("made");
        let mixed = made.expose_pem().split_inclusive("CERTIFICATE-----\n").take(2).collect::<String>()
            + other.expose_pem().split_once("-----END CERTIFICATE-----\n").expect("two parts").1;
        fs::set_permissions(&path, Permissions::from_mode(0o600)).expect("changed");
        for (text, wanted) in [
            (mixed.as_str(), "does not match"),
            ("", "no PEM certificate"),
            (&*other.expose_pem().replace("PRIVATE", "X"), "no PEM private key"),
        ] {
            fs::write(&path, text).expect("written");
            let error = Identity::load(&path).expect_err(wanted).to_string();
            assert!(error.contains(wanted), "{error}");
        }
    }
}
