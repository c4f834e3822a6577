//! `[tls]`.

use std::path::PathBuf;

pub use super::acme::config::{Acme, AcmeChallenge, AcmeSection};
use crate::config::{Check, Section, section};

section! {
    /// Where the DERP door's certificate comes from. No default: these two files, or self_signed,
    /// or [tls.acme].
    pub struct TlsSection {
        /// PEM files, leaf first. They are reloaded when they change; a bad new pair is reported and
        /// the old one kept.
        cert_file: String, example: "/etc/causeway/tls.crt";
        key_file: String, example: "/etc/causeway/tls.key";
        /// A certificate made at the first start, kept in data_dir/tls and valid for good. Clients
        /// take it by its pin (`sha256-raw:`), which stands in the DERP map, unless
        /// advertise.cert_name says otherwise. For servers without a DNS name.
        self_signed: bool = false;
        [acme]: Option<AcmeSection>;
    }
}

/// Where the DERP certificate comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Tls {
    /// PEM files, reloaded when they change.
    Files {
        /// Certificate chain, leaf first.
        cert: PathBuf,
        /// Private key.
        key: PathBuf,
    },
    /// Made at the first start and kept; clients are told its pin.
    SelfSigned {
        /// Where it is kept, with its key.
        file: PathBuf,
    },
    /// From an ACME directory.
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
            (Some(_), ..) => check.wrong("tls", "[tls.acme] excludes self_signed, cert_file and key_file"),
            (None, true, ..) => check.wrong("tls", "`self_signed = true` excludes cert_file and key_file"),
            (None, false, "", "") => {
                check.wrong("tls", "is missing: set cert_file and key_file, or add [tls.acme], or set `self_signed = true`")
            }
            (None, false, "", _) => check.wrong("tls.cert_file", "is missing beside key_file"),
            (None, false, _, "") => check.wrong("tls.key_file", "is missing beside cert_file"),
            (None, false, ..) => {}
        }
        Tls::Files { cert: PathBuf::from(&self.cert_file), key: PathBuf::from(&self.key_file) }
    }
}
