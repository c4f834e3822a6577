//! Extracts the names, validity period and issuer from a server's certificate chain.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use rustls_pki_types::CertificateDer;
use sha2::{Digest, Sha256};
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::prelude::X509Certificate;

/// The validity period of a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Validity {
    pub(super) not_before: SystemTime,
    pub(super) not_after: SystemTime,
}

impl Validity {
    pub(super) fn lifetime(&self) -> Duration {
        self.not_after.duration_since(self.not_before).unwrap_or_default()
    }
}

/// The properties of a server's leaf certificate that clients check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Leaf {
    pub(super) validity: Validity,
    /// The DNS names among the subject alternative names, including wildcards.
    pub(super) dns_names: Vec<String>,
    pub(super) addresses: Vec<IpAddr>,
    /// Whether the extended key usage allows server authentication, or is absent.
    pub(super) is_for_servers: bool,
    /// The SHA-256 of the whole certificate in lower-case hex, as used in a pin.
    pub(super) digest: String,
    /// Why Tailscale's clients cannot parse the certificate, if they cannot.
    pub(super) malformed: Option<&'static str>,
    /// `None` if the certificate is self-signed.
    pub(super) issuer: Option<Issuer>,
}

/// The CA that signed a leaf certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Issuer {
    pub(super) name: String,
    /// The validity period of the CA's certificate, or `None` if the chain omits it.
    pub(super) shown: Option<Validity>,
    /// Whether the CA is certainly an intermediate, which clients know only if the chain includes it.
    pub(super) is_intermediate: bool,
    /// Whether the leaf or the CA's certificate is signed with an algorithm that clients no longer accept.
    pub(super) is_outdated: bool,
}

impl Leaf {
    /// Parses the first certificate of a chain. `None` if it is invalid.
    pub(super) fn of(chain: &[CertificateDer<'_>]) -> Option<Self> {
        let (der, others) = chain.split_first()?;
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        let (mut dns_names, mut addresses, mut malformed) = (Vec::new(), Vec::new(), None);
        for name in certificate.subject_alternative_name().ok()?.into_iter().flat_map(|names| &names.value.general_names) {
            match name {
                GeneralName::DNSName(text) | GeneralName::RFC822Name(text) | GeneralName::URI(text) if !text.is_ascii() => {
                    malformed = Some("it contains a name that is not ASCII: use Punycode (`xn--...`)");
                }
                GeneralName::DNSName(name) => dns_names.push((*name).to_owned()),
                GeneralName::IPAddress(octets) => addresses.extend(address(octets)),
                _ => {}
            }
        }
        if certificate.raw_serial().first().is_some_and(|byte| byte & 0x80 != 0) {
            malformed = Some("its serial number is negative");
        }
        let usage = certificate.extended_key_usage().ok()?;
        Some(Self {
            validity: validity(&certificate)?,
            dns_names,
            addresses,
            is_for_servers: usage.is_none_or(|usage| usage.value.any || usage.value.server_auth),
            digest: data_encoding::HEXLOWER.encode(&Sha256::digest(der)),
            malformed,
            issuer: Issuer::of(&certificate, others),
        })
    }

    /// All DNS names and IP addresses, as text.
    pub(super) fn names(&self) -> BTreeSet<String> {
        self.dns_names.iter().cloned().chain(self.addresses.iter().map(ToString::to_string)).collect()
    }

    /// Whether the certificate covers `host`, by the rules of Go's verifier, which Tailscale's clients use.
    ///
    /// Case and a trailing dot are ignored, `*` matches one whole first label, and an IP address must be listed as an address.
    pub(super) fn is_for(&self, host: &str) -> bool {
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        if let Ok(address) = bare.parse::<IpAddr>() {
            return self.addresses.iter().any(|own| own.to_canonical() == address.to_canonical());
        }
        self.dns_names.iter().any(|pattern| matches(pattern, host))
    }
}

/// The OIDs of the signature algorithms with SHA-1 or MD5, which Go and browsers reject.
const OUTDATED: [&str; 5] =
    ["1.2.840.113549.1.1.4", "1.2.840.113549.1.1.5", "1.2.840.10040.4.3", "1.2.840.10045.4.1", "1.3.14.3.2.29"];

/// The OID of Certificate Transparency timestamps (SCTs). Only public CAs embed them, and their roots never sign a leaf directly.
const SCT_LIST_OID: &str = "1.3.6.1.4.1.11129.2.4.2";

impl Issuer {
    /// Looks for the issuer of `certificate` among the `others` in the chain.
    fn of(certificate: &X509Certificate<'_>, others: &[CertificateDer<'_>]) -> Option<Self> {
        if certificate.issuer().as_raw() == certificate.subject().as_raw() {
            return None;
        }
        let others: Vec<_> = others.iter().filter_map(|der| Some(x509_parser::parse_x509_certificate(der).ok()?.1)).collect();
        // If the chain has several certificates of the issuer, clients use a valid one, so take the one that expires last.
        let shown = others.iter().filter(|other| is_signed_by(certificate, other)).max_by_key(|other| other.validity().not_after);
        let is_outdated = |certificate: &X509Certificate<'_>| {
            let is_own_root = certificate.issuer().as_raw() == certificate.subject().as_raw();
            !is_own_root && OUTDATED.contains(&certificate.signature_algorithm.algorithm.to_id_string().as_str())
        };
        Some(Self {
            name: certificate.issuer().to_string(),
            shown: shown.and_then(validity),
            is_intermediate: certificate.extensions().iter().any(|extension| match extension.parsed_extension() {
                ParsedExtension::AuthorityKeyIdentifier(key) => key.authority_cert_issuer.iter().flatten().any(
                    |above| matches!(above, GeneralName::DirectoryName(above) if above.as_raw() != certificate.issuer().as_raw()),
                ),
                _ => extension.oid.to_id_string() == SCT_LIST_OID,
            }),
            is_outdated: is_outdated(certificate) || shown.is_some_and(is_outdated),
        })
    }
}

/// Whether the certificate is signed by its own key. Comparing names is not enough, because a CA may have the same name as a
/// certificate that it issues.
pub(super) fn is_self_signed(der: &CertificateDer<'_>) -> bool {
    let Ok((_, certificate)) = x509_parser::parse_x509_certificate(der) else { return false };
    let (key, signature) = (&certificate.public_key().subject_public_key.data, &certificate.signature_value.data);
    let algorithms = super::provider().signature_verification_algorithms.all;
    algorithms.iter().any(|algorithm| algorithm.verify_signature(key, certificate.tbs_certificate.as_ref(), signature).is_ok())
}

/// Matches the issuer by name and, if both certificates have one, by key identifier.
fn is_signed_by(certificate: &X509Certificate<'_>, issuer: &X509Certificate<'_>) -> bool {
    let key_id = |certificate: &X509Certificate<'_>, find: fn(&ParsedExtension<'_>) -> Option<Vec<u8>>| {
        certificate.extensions().iter().find_map(|extension| find(extension.parsed_extension()))
    };
    let wanted = key_id(certificate, |extension| match extension {
        ParsedExtension::AuthorityKeyIdentifier(key) => Some(key.key_identifier.as_ref()?.0.to_vec()),
        _ => None,
    });
    let own = key_id(issuer, |extension| match extension {
        ParsedExtension::SubjectKeyIdentifier(key) => Some(key.0.to_vec()),
        _ => None,
    });
    certificate.issuer().as_raw() == issuer.subject().as_raw() && (wanted.is_none() || own.is_none() || wanted == own)
}

fn validity(certificate: &X509Certificate<'_>) -> Option<Validity> {
    // Dates before 1970 are clamped to 1970.
    let at = |seconds: i64| SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(u64::try_from(seconds).unwrap_or(0)));
    let validity = certificate.validity();
    Some(Validity { not_before: at(validity.not_before.timestamp())?, not_after: at(validity.not_after.timestamp())? })
}

fn address(octets: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(octets).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(octets).map(IpAddr::from)).ok()
}

fn matches(pattern: &str, host: &str) -> bool {
    if pattern == "*" {
        return false;
    }
    if pattern.eq_ignore_ascii_case(host) {
        return !matches!(host, "" | ".");
    }
    let host = host.strip_suffix('.').unwrap_or(host);
    let labels = |name: &str| -> Vec<String> { name.split('.').map(str::to_ascii_lowercase).collect() };
    let (pattern, host) = (labels(pattern), labels(host));
    let same = |(place, (wanted, label)): (usize, (&String, &String))| {
        !label.is_empty() && (wanted == label || (place == 0 && wanted == "*"))
    };
    pattern.len() == host.len() && pattern.iter().zip(&host).enumerate().all(same)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leaf(names: &[&str]) -> Leaf {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let minted = super::super::generate::self_signed(&names).expect("a certificate");
        Leaf::of(std::slice::from_ref(minted.certificate.der())).expect("readable")
    }

    #[test]
    fn names_are_compared_as_stock_clients_do() {
        let leaf = leaf(&["relay.example", "*.Fleet.example", "192.0.2.7", "2001:db8::7", "*.lan", "*"]);
        for host in [
            "relay.example",
            "RELAY.example",
            "relay.example.",
            "a-1.fleet.example",
            "a-1.FLEET.example.",
            "box.lan",
            "192.0.2.7",
            "2001:DB8:0::7",
            "[2001:db8::7]",
            "::ffff:192.0.2.7",
        ] {
            assert!(leaf.is_for(host), "{host}");
        }
        for host in [
            "",
            ".",
            "example",
            "www.relay.example",
            "fleet.example",
            ".fleet.example",
            "b.a-1.fleet.example",
            "relay.example..",
            "lan",
            "192.0.2.8",
            "2001:db8::8",
            "xrelay.example",
        ] {
            assert!(!leaf.is_for(host), "{host}");
        }
    }
}
