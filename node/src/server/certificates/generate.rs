//! Certificates that the node generates: a self-signed one, the answer to a TLS-ALPN-01 challenge, and the MetaCert, which DERP
//! appends to the TLS chain to announce the server's public key.

use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use causeway_proto::derp::{PROTOCOL_VERSION, meta_cert};
use causeway_proto::key::NodePublic;
use rcgen::{
    CertificateParams, CustomExtension, DistinguishedName, DnType, KeyPair, PKCS_ECDSA_P256_SHA256, SanType, SerialNumber,
};
use rustls_pki_types::{CertificateDer, PrivatePkcs8KeyDer};

use super::Pair;

/// The MetaCert is valid this long before and after the start of the process; clients do not check its dates.
const META_CERT_VALIDITY: Duration = Duration::from_secs(30 * 24 * 3600);

/// A challenge certificate is used at once, so a short validity suffices.
const CHALLENGE_VALIDITY: Duration = Duration::from_secs(24 * 3600);

/// Validity starts this long ago, to allow for clocks that are behind.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(3600);

/// A self-signed certificate and its key.
pub(super) struct Generated {
    pub(super) certificate: rcgen::Certificate,
    pub(super) key: KeyPair,
}

impl Generated {
    /// Key and certificate in one text.
    pub(super) fn to_pem(&self) -> String {
        self.key.serialize_pem() + &self.certificate.pem()
    }

    pub(super) fn into_pair(self) -> Pair {
        Pair { chain: vec![self.certificate.into()], key: PrivatePkcs8KeyDer::from(self.key.serialize_der()).into() }
    }
}

/// The MetaCert, which carries the server's key to clients. Its subject and issuer name the key, its serial is the protocol
/// version, and BasicConstraints is its only extension (`derp.md` section 4.3).
pub(super) fn meta_cert(server_key: &NodePublic, now: SystemTime) -> Result<CertificateDer<'static>, rcgen::Error> {
    let mut params = CertificateParams::default();
    params.distinguished_name = common_name(&meta_cert::common_name(server_key));
    params.serial_number = Some(SerialNumber::from(u64::from(PROTOCOL_VERSION)));
    params.not_before = (now - META_CERT_VALIDITY).into();
    params.not_after = (now + META_CERT_VALIDITY).into();
    // Encode BasicConstraints by hand. `IsCa::ExplicitNoCa` would add a subject key identifier, which makes Tailscale's probers
    // monitor the certificate's expiry.
    let mut not_a_ca = CustomExtension::from_oid_content(&[2, 5, 29, 19], vec![0x30, 0x00]);
    not_a_ca.set_criticality(true);
    params.custom_extensions = vec![not_a_ca];
    Ok(params.self_signed(&KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?)?.into())
}

/// A certificate for `names`, which may include IP addresses. Clients pin it, so a replacement would change every client's map.
/// It therefore never expires, and its dates do not depend on this machine's clock.
pub(super) fn self_signed(names: &[String]) -> Result<Generated, rcgen::Error> {
    let mut params = CertificateParams::default();
    params.distinguished_name = common_name(names.first().map_or("causeway", String::as_str));
    params.subject_alt_names = subject_names(names)?;
    params.not_before = rcgen::date_time_ymd(1970, 1, 1);
    // "No well-defined expiration date" (RFC 5280 section 4.1.2.5).
    params.not_after = rcgen::date_time_ymd(9999, 12, 31) + Duration::from_secs(24 * 3600 - 1);
    params.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ServerAuth];
    sign(params)
}

/// The TLS-ALPN-01 challenge certificate for `domain` (RFC 8737 section 3).
pub(super) fn challenge(domain: &str, digest: &[u8; 32], now: SystemTime) -> Result<Generated, rcgen::Error> {
    let mut params = CertificateParams::default();
    params.distinguished_name = common_name(domain);
    params.subject_alt_names = subject_names(&[domain.to_owned()])?;
    params.not_before = (now - CLOCK_TOLERANCE).into();
    params.not_after = (now + CHALLENGE_VALIDITY).into();
    params.custom_extensions = vec![CustomExtension::new_acme_identifier(digest)];
    sign(params)
}

/// Generates a key and its certificate signing request.
pub(super) fn request(names: &[String]) -> Result<(KeyPair, Vec<u8>), rcgen::Error> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.subject_alt_names = subject_names(names)?;
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let request = params.serialize_request(&key)?.der().to_vec();
    Ok((key, request))
}

fn sign(params: CertificateParams) -> Result<Generated, rcgen::Error> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    Ok(Generated { certificate: params.self_signed(&key)?, key })
}

fn subject_names(names: &[String]) -> Result<Vec<SanType>, rcgen::Error> {
    let of = |name: &String| match name.parse::<IpAddr>() {
        Ok(address) => Ok(SanType::IpAddress(address)),
        Err(_) => Ok(SanType::DnsName(name.as_str().try_into()?)),
    };
    names.iter().map(of).collect()
}

fn common_name(text: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, text);
    name
}
