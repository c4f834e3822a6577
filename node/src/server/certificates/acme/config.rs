//! The `[tls.acme]` section.

use std::net::IpAddr;
use std::path::PathBuf;

use data_encoding::{BASE64, BASE64_NOPAD, BASE64URL, BASE64URL_NOPAD};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::base::config::{Check, Section, as_dialled, has_authority, optional_path, section};

/// The most names in one certificate.
const DOMAINS_MAX: usize = 32;

/// Longest DNS name.
const DOMAIN_LEN_MAX: usize = 253;

section! {
    /// Obtain and renew the certificate from an ACME CA such as Let's Encrypt. By adding this section
    /// you agree to the CA's terms of service. All fields have defaults.
    pub struct AcmeSection {
        /// URL of the ACME directory.
        directory: String = "https://acme-v02.api.letsencrypt.org/directory".into();
        /// Contact email address for the ACME account. Empty: none.
        contact: String;
        /// DNS names for the certificate. IP addresses require "http-01" and a CA that issues certificates
        /// for them. Empty: advertise.host_name.
        domains: Vec<String>;
        /// Challenge type: "tls-alpn-01" (port 443 must reach derp.listen) or "http-01" (port 80 must reach
        /// derp.plain_http_listen).
        challenge: AcmeChallenge = AcmeChallenge::TlsAlpn01;
        /// Certificate profile to request, such as "shortlived". Empty: the CA's default.
        profile: String;
        /// Directory for the account, the certificate and their keys. Empty: acme in data_dir.
        cache_dir: String;
        /// PEM file with the root certificates that verify the ACME server. Empty: the system's.
        ca_file: String;
        /// External account binding (EAB), if the CA requires it: the key id, and a file (mode 600) with
        /// the key in base64.
        eab_kid: String;
        eab_key_file: String;
    }
}

/// How the ACME server validates that this node controls a domain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AcmeChallenge {
    /// On port 80, which must reach `derp.plain_http_listen`.
    #[serde(rename = "http-01")]
    Http01,
    /// On port 443, which must reach `derp.listen`.
    #[serde(rename = "tls-alpn-01")]
    TlsAlpn01,
}

impl AcmeChallenge {
    /// The name used in the configuration.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Http01 => "http-01",
            Self::TlsAlpn01 => "tls-alpn-01",
        }
    }
}

/// The validated ACME settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Acme {
    /// URL of the directory.
    pub directory: String,
    /// The account's contact email address. Empty: none.
    pub contact: String,
    /// Names and addresses of the certificate, in canonical form.
    pub domains: Vec<String>,
    /// The challenge type.
    pub challenge: AcmeChallenge,
    /// The certificate profile to request. `None` uses the CA's default.
    pub profile: Option<String>,
    /// Where the account and the certificate are stored.
    pub cache_dir: PathBuf,
    /// The CA file that verifies the ACME server. `None` means the system's roots.
    pub ca_file: Option<PathBuf>,
    /// The account at the CA that the ACME account is bound to.
    pub external_account: Option<ExternalAccount>,
}

/// An external account (RFC 8555 section 7.3.4).
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct ExternalAccount {
    /// The key identifier that the CA issued.
    pub key_id: String,
    /// The MAC key that the CA issued.
    pub key: Zeroizing<Vec<u8>>,
}

impl std::fmt::Debug for ExternalAccount {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ExternalAccount").field("key_id", &self.key_id).finish_non_exhaustive()
    }
}

impl Section for AcmeSection {
    type Settings = Acme;

    fn settings(&self, check: &mut Check) -> Acme {
        if !self.directory.starts_with("https://") || !has_authority(&self.directory) {
            check.wrong("tls.acme.directory", format!("invalid ACME directory `{}`: expected an https URL", self.directory));
        }
        Acme {
            directory: self.directory.clone(),
            contact: self.contact(check),
            domains: self.domains(check),
            challenge: self.challenge,
            profile: Some(self.profile.clone()).filter(|profile| !profile.is_empty()),
            cache_dir: optional_path(&self.cache_dir).unwrap_or_else(|| check.data_dir.join("acme")),
            ca_file: optional_path(&self.ca_file),
            external_account: self.external_account(check),
        }
    }
}

impl AcmeSection {
    fn contact(&self, check: &mut Check) -> String {
        let address = self.contact.strip_prefix("mailto:").unwrap_or(&self.contact);
        let good = address.split_once('@').is_some_and(|(user, host)| !user.is_empty() && !host.is_empty());
        if !address.is_empty() && (!good || address.contains(char::is_whitespace)) {
            check.wrong("tls.acme.contact", format!("invalid email address `{}`", self.contact));
        }
        address.to_owned()
    }

    fn domains(&self, check: &mut Check) -> Vec<String> {
        const FIELD: &str = "tls.acme.domains";
        let host_name = [check.host_name.clone()];
        let domains = if self.domains.is_empty() { &host_name[..] } else { &self.domains };
        if domains.len() > DOMAINS_MAX {
            check.wrong(FIELD, format!("has {} entries; the limit is {DOMAINS_MAX}", domains.len()));
        }
        let mut canonical = Vec::new();
        for domain in domains.iter().map(|domain| as_dialled(domain)) {
            if let Ok(address) = domain.parse::<IpAddr>() {
                if self.challenge != AcmeChallenge::Http01 {
                    check.wrong(FIELD, format!("{address}: IP addresses can only be validated with `challenge = \"http-01\"`"));
                }
                canonical.push(address.to_string());
            } else {
                if !is_domain(&domain) {
                    check.wrong(
                        FIELD,
                        format!("invalid domain `{domain}`: expected an IP address, or a DNS name without wildcard or port"),
                    );
                }
                canonical.push(domain.to_ascii_lowercase());
            }
        }
        canonical
    }

    fn external_account(&self, check: &mut Check) -> Option<ExternalAccount> {
        const FIELD: &str = "tls.acme.eab_key_file";
        match (self.eab_kid.is_empty(), self.eab_key_file.is_empty()) {
            (true, false) => check.wrong("tls.acme.eab_kid", "is required when eab_key_file is set"),
            (false, true) => check.wrong(FIELD, "is required when eab_kid is set"),
            (true, true) => {}
            (false, false) => {
                let key = check.secret(FIELD, &self.eab_key_file, decode_key)?;
                return Some(ExternalAccount { key_id: self.eab_kid.clone(), key });
            }
        }
        None
    }
}

fn decode_key(text: &str) -> Result<Zeroizing<Vec<u8>>, &'static str> {
    let text = text.trim().as_bytes();
    let decoded = [BASE64URL_NOPAD, BASE64URL, BASE64, BASE64_NOPAD].iter().find_map(|base| base.decode(text).ok());
    decoded.filter(|key| !key.is_empty()).map(Zeroizing::new).ok_or("expected a base64-encoded key")
}

fn is_domain(text: &str) -> bool {
    let good = |label: &str| (1..=63).contains(&label.len()) && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
    text.len() <= DOMAIN_LEN_MAX && text.split('.').all(good)
}
