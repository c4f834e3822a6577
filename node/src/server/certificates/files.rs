//! Reads and writes a certificate and its key as PEM: two files that the operator provides, or one that the node
//! replaces atomically.

use std::path::{Path, PathBuf};

use causeway_proto::text;
use causeway_secret_file::atomic_file::{self, Mode};
use causeway_secret_file::input;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::prelude::{X509Certificate, X509Version};

use super::{CertificateError, Pair, provider};
use crate::base::lifecycle::file_stamp::FileStamp;

/// The most certificates in a chain.
const CHAIN_LEN_MAX: usize = 16;

/// The paths of a certificate and its key, and the configuration fields that errors name.
#[derive(Debug, Clone)]
pub(super) struct Files {
    pub(super) cert: PathBuf,
    pub(super) key: PathBuf,
    fields: [&'static str; 2],
}

impl Files {
    /// The two files that the operator provides.
    pub(super) fn of_operator(cert: &Path, key: &Path) -> Self {
        Self { cert: cert.to_owned(), key: key.to_owned(), fields: ["tls.cert_file", "tls.key_file"] }
    }

    /// A file that the node writes, with both chain and key. Errors name the configuration's `field`.
    pub(super) fn of_ours(field: &'static str, file: PathBuf) -> Self {
        Self { cert: file.clone(), key: file, fields: [field, field] }
    }

    /// The current stamps of both files, for detecting changes.
    pub(super) fn stamp(&self) -> [FileStamp; 2] {
        [&self.cert, &self.key].map(|path| FileStamp::of(path))
    }

    /// Loads the chain and the key. The leaf comes first in the result, wherever it is in the file.
    pub(super) fn load(&self) -> Result<Pair, CertificateError> {
        let [field, key_field] = self.fields;
        let of_cert = |wanted| CertificateError::Content { field, path: self.cert.clone(), wanted };
        let of_key = |wanted| CertificateError::Content { field: key_field, path: self.key.clone(), wanted };
        let chain = parse_chain(&read(field, &self.cert)?).map_err(of_cert)?;
        let (key, public) = parse_key(&read(key_field, &self.key)?).map_err(of_key)?;
        let chain = own_first(chain, &public).map_err(of_cert)?;
        Ok(Pair { chain, key })
    }
}

/// Parses a PEM text that holds both chain and key.
pub(super) fn parse_pair(pem: &[u8]) -> Option<Pair> {
    Some(Pair { chain: parse_chain(pem).ok()?, key: parse_key(pem).ok()?.0 })
}

/// Parses a private key, and derives its public key in the form used in certificates. The error says what was expected.
fn parse_key(pem: &[u8]) -> Result<(PrivateKeyDer<'static>, Vec<u8>), &'static str> {
    let has = |label: &[u8]| pem.windows(label.len()).any(|part| part == label);
    let key = PrivateKeyDer::from_pem_slice(pem).map_err(|_| match () {
        () if has(b"ENCRYPTED") => {
            "an unencrypted PEM private key: remove the passphrase with `openssl pkey -in FILE -out NEW_FILE`"
        }
        () if has(b"BEGIN CERTIFICATE") => "a PEM private key, but found a certificate: the two files may be swapped",
        () => "an unencrypted PEM private key",
    })?;
    let loaded = provider().key_provider.load_private_key(key.clone_key()).ok();
    let public = loaded.and_then(|key| Some(key.public_key()?.to_vec()));
    Ok((
        key,
        public.ok_or(
            "a complete private key of a supported type: RSA with 2048 to 8192 bits, ECDSA on P-256, P-384 or P-521, or Ed25519",
        )?,
    ))
}

/// Moves the leaf to the front. TLS requires that order, but some CAs deliver the leaf last.
fn own_first(mut chain: Vec<CertificateDer<'static>>, public: &[u8]) -> Result<Vec<CertificateDer<'static>>, &'static str> {
    let is_own = |certificate: &X509Certificate<'_>| certificate.public_key().raw == public;
    let own = chain.iter().enumerate().find_map(|(place, der)| {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        is_own(&certificate).then_some((place, certificate.version()))
    });
    match own {
        None => Err("a certificate that matches the private key"),
        Some((_, version)) if version != X509Version::V3 => {
            Err("an X.509 version 3 certificate with a subject alternative name; clients reject older versions")
        }
        Some((place, _)) => {
            chain[..=place].rotate_right(1);
            Ok(chain)
        }
    }
}

/// Parses the certificates of a PEM text. The error says what was expected.
pub(super) fn parse_chain(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, &'static str> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).take(CHAIN_LEN_MAX + 1).collect();
    match chain {
        Err(_) => Err("PEM certificates"),
        Ok(chain) if chain.is_empty() => Err(if pem.starts_with(&[0x30]) {
            "PEM certificates, but found DER: convert it with `openssl x509 -inform der -in FILE -out NEW_FILE`"
        } else {
            "at least one PEM certificate, leaf first"
        }),
        Ok(chain) if chain.len() > CHAIN_LEN_MAX => Err("at most 16 certificates"),
        Ok(chain) => Ok(chain),
    }
}

fn read(field: &'static str, path: &Path) -> Result<Vec<u8>, CertificateError> {
    let failed = |source| CertificateError::Read { field, path: path.to_owned(), source };
    input::read(path, input::SMALL).map(text::pem).map_err(failed)
}

/// Atomically replaces a file that only its owner may read, and creates its directory if necessary.
pub(super) fn write_private(field: &'static str, path: &Path, content: &str) -> Result<(), CertificateError> {
    let write = || {
        let dir = path.parent().unwrap_or(Path::new("."));
        causeway_secret_file::create_private_dir(dir)?;
        atomic_file::replace(path, content.as_bytes(), Mode::Masked(0o600))
    };
    causeway_control::on_disk(write).map_err(|source| CertificateError::Write { field, path: path.to_owned(), source })
}
