//! Keeps a container's certificate in derper's certificate directory, which is often its only persistent volume.

use std::path::Path;

use anyhow::Context;
use causeway_secret_file::input;
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use super::{Work, text_of};
use crate::base::files::write_private;
use crate::base::text;
use crate::install::config::key;

impl Work<'_> {
    /// Puts the ACME cache in `cert_dir` if that is a writable volume. An existing cache is not moved, because CAs limit how
    /// often they issue a certificate.
    pub(super) fn keep_acme_cache(&mut self, cert_dir: &Path) {
        let cache = cert_dir.join("causeway");
        if !is_writable_volume(cert_dir) {
            self.warn_of_loss(cert_dir, "orders another");
        } else if cache.exists() || !self.options.data_dir.join("acme").exists() {
            self.config.set(key::TLS_ACME_CACHE_DIR, cache);
        }
    }

    /// Keeps the self-signed certificate, whose hash clients pin, in both the data directory and `cert_dir`, so that either
    /// volume preserves it. If the two differ, the data directory's file wins.
    pub(super) fn keep_pin(&mut self, cert_dir: &Path, host: &str) -> anyhow::Result<()> {
        let host = (self.environment)("CAUSEWAYD_ADVERTISE_HOST_NAME").unwrap_or_else(|| host.trim_end_matches('.').to_owned());
        let own = self.options.data_dir.join("tls").join(format!("{host}.pem"));
        let copy = cert_dir.join(format!("causeway-{host}.pem"));
        let is_writable = is_writable_volume(cert_dir);
        if !own.exists() && copy.exists() {
            write(&own, &read(&copy)?)?;
        } else if !own.exists() && is_writable {
            // Generate the certificate now, so that it can be copied. The node would do so only after it has replaced this
            // process.
            write(&own, &generate(&host)?)?;
        }
        // A damaged file must not overwrite the copy. The read error is ignored here, because the node reports it.
        let is_copied = read(&own)
            .is_ok_and(|pem| read(&copy).is_ok_and(|copied| copied == pem) || (is_writable && write(&copy, &pem).is_ok()));
        if !is_copied {
            self.warn_of_loss(cert_dir, "has a new pin, which locks clients out");
        }
        Ok(())
    }

    fn warn_of_loss(&mut self, cert_dir: &Path, effect: &str) {
        let (dir, data_dir) = (cert_dir.display(), self.options.data_dir.display());
        let text = format!(
            "{dir} is not a writable volume, so the certificate is kept only in {data_dir}: without a named volume there, a new \
             container {effect}"
        );
        self.differs("-certdir", &text);
    }
}

/// Whether `dir` is writable and on a mounted volume. A directory of the image is writable too, but is deleted with the
/// container.
fn is_writable_volume(dir: &Path) -> bool {
    let Ok(dir) = dir.canonicalize() else { return false };
    let mounts = input::read_string("/proc/self/mounts").unwrap_or_default();
    let mut points = mounts.lines().filter_map(|line| line.split(' ').nth(1));
    points.any(|point| point != "/" && dir.starts_with(point.replace("\\040", " "))) && tempfile::tempfile_in(&dir).is_ok()
}

/// Generates a self-signed certificate. With rcgen's default validity, from 1975 to 4096, the node never replaces it.
fn generate(host: &str) -> Result<String, rcgen::Error> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let mut params = CertificateParams::new([host.to_owned()])?;
    params.distinguished_name.push(DnType::CommonName, host);
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    Ok(format!("{}{}", params.self_signed(&key)?.pem(), key.serialize_pem()))
}

fn read(file: &Path) -> anyhow::Result<String> {
    text::read_pem::<CertificateDer<'_>>(file, "a certificate")?;
    text::read_pem::<PrivateKeyDer<'_>>(file, "a private key")?;
    input::read_string(file).with_context(|| text_of(file))
}

fn write(file: &Path, pem: &str) -> anyhow::Result<()> {
    write_private(file, pem.as_bytes()).with_context(|| format!("failed to write {}", file.display()))
}
