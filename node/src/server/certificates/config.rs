//! The `[tls]` section.

use std::path::PathBuf;

pub(crate) use super::acme::config::{Acme, AcmeChallenge, AcmeSection};
use crate::base::config::{Check, Section, section};

section! {
    /// The certificate that clients verify. One source is required: cert_file and key_file,
    /// self_signed, or [tls.acme].
    pub struct TlsSection {
        /// PEM files with the certificate chain (leaf first) and its private key. They are reloaded when
        /// they change; if the new pair is invalid, the node reports it and keeps the current one.
        cert_file: String, example: "/etc/causeway/tls.crt";
        key_file: String, example: "/etc/causeway/tls.key";
        /// Generate a certificate that does not expire on the first start, and store it in data_dir/tls.
        /// Clients verify it by its pin (`sha256-raw:`), which is published in the DERP map unless
        /// advertise.cert_name is set. For servers without a DNS name.
        self_signed: bool = false;
        [acme]: Option<AcmeSection>;
    }
}

/// Where the DERP certificate comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Tls {
    /// PEM files, reloaded when they change.
    Files {
        /// Certificate chain, leaf first.
        cert: PathBuf,
        /// Private key.
        key: PathBuf,
    },
    /// Generated on the first start and stored. The DERP map gives clients its pin.
    SelfSigned {
        /// The file that holds the certificate and its key.
        file: PathBuf,
    },
    /// Obtained from an ACME server.
    Acme(Acme),
}

impl Section for TlsSection {
    type Settings = Tls;

    fn settings(&self, check: &mut Check) -> Tls {
        match (&self.acme, self.self_signed, self.cert_file.as_str(), self.key_file.as_str()) {
            (Some(acme), false, "", "") => return Tls::Acme(check.section("tls.acme", acme)),
            (None, true, "", "") => {
                let file = format!("{}.pem", check.host_name);
                return Tls::SelfSigned { file: check.data_dir.join("tls").join(file) };
            }
            (Some(_), ..) => check.wrong("tls", "[tls.acme] cannot be combined with self_signed, cert_file or key_file"),
            (None, true, ..) => check.wrong("tls", "`self_signed = true` cannot be combined with cert_file or key_file"),
            (None, false, "", "") => {
                check.wrong("tls", "is missing: set cert_file and key_file, or add [tls.acme], or set `self_signed = true`")
            }
            (None, false, "", _) => check.wrong("tls.cert_file", "is required when key_file is set"),
            (None, false, _, "") => check.wrong("tls.key_file", "is required when cert_file is set"),
            (None, false, ..) => {}
        }
        Tls::Files { cert: PathBuf::from(&self.cert_file), key: PathBuf::from(&self.key_file) }
    }
}
