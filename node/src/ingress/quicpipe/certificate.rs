//! Reads a peer's identity and limits from its client certificate. A certificate carries the same claims as a token
//! (`quicpipe.md` section 2), and the CA that signs it vouches for them.

use causeway_proto::quicpipe::token::Claims;
use serde_json::{Map, Value};
use x509_parser::prelude::{AttributeTypeAndValue, FromDer, GeneralName, X509Certificate};

/// A subject alternative name with this URI scheme carries the claims for which certificates have no field, as in
/// `quicpipe:max_pps=1000&peers=other`.
const SCHEME: &str = "quicpipe:";

/// A verified certificate has missing, ambiguous or invalid claims.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum CertificateError {
    #[error(
        "the certificate must have exactly one common name (CN) for the peer, and at most one organization (O) for its tenant"
    )]
    Names,
    #[error("a claim in the certificate's `quicpipe:` URI has the wrong type: expected a form such as `quicpipe:max_pps=1000`")]
    Claims,
}

/// Extracts the claims of a certificate whose signature has already been verified.
pub(super) fn claims(certificate: &[u8]) -> Result<Claims, CertificateError> {
    let (_, certificate) = X509Certificate::from_der(certificate).map_err(|_| CertificateError::Names)?;
    let subject = certificate.subject();
    let name = only(subject.iter_common_name())?.filter(|name| !name.is_empty()).ok_or(CertificateError::Names)?;
    let tenant = only(subject.iter_organization())?.unwrap_or_default();
    let names = certificate.subject_alternative_name().map_err(|_| CertificateError::Names)?;
    let names = names.iter().flat_map(|names| &names.value.general_names);
    let uris = names.filter_map(|name| match name {
        GeneralName::URI(uri) => uri.strip_prefix(SCHEME),
        _ => None,
    });
    let (mut claims, mut peers) = (Map::new(), Vec::new());
    for (claim, text) in uris.flat_map(|uri| form_urlencoded::parse(uri.as_bytes())) {
        if claim == "peers" {
            peers.push(Value::from(text));
        } else {
            claims.insert(claim.into_owned(), serde_json::from_str(&text).unwrap_or_else(|_| text.into()));
        }
    }
    claims.extend([
        ("peers".to_owned(), peers.into()),
        ("sub".to_owned(), name.into()),
        ("tenant".to_owned(), tenant.into()),
        ("exp".to_owned(), certificate.validity().not_after.timestamp().max(0).into()),
    ]);
    serde_json::from_value(claims.into()).map_err(|_| CertificateError::Claims)
}

/// Returns the value of an attribute, if present. Several values are ambiguous, and therefore an error.
fn only<'a>(mut names: impl Iterator<Item = &'a AttributeTypeAndValue<'a>>) -> Result<Option<&'a str>, CertificateError> {
    let first = names.next().map(AttributeTypeAndValue::as_str).transpose().map_err(|_| CertificateError::Names)?;
    if names.next().is_none() { Ok(first) } else { Err(CertificateError::Names) }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair, SanType};

    use super::*;

    fn certificate(names: &[(DnType, &str)], uris: &[&str]) -> rcgen::Certificate {
        let mut params = CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        names.iter().for_each(|(kind, name)| params.distinguished_name.push(kind.clone(), *name));
        params.subject_alt_names = uris.iter().map(|uri| SanType::URI((*uri).try_into().expect("ASCII"))).collect();
        params.not_after = rcgen::date_time_ymd(2030, 1, 1);
        params.self_signed(&KeyPair::generate().expect("a key")).expect("a certificate")
    }

    #[test]
    fn a_certificate_says_what_a_token_does() {
        let (name, tenant) = ((DnType::CommonName, "a"), (DnType::OrganizationName, "t"));
        let read = |names: &[_], uris: &[_]| claims(certificate(names, uris).der());
        assert_eq!(read(std::slice::from_ref(&name), &[]), Ok(Claims::new("a", 1_893_456_000)));
        let uris = ["https://example.com/", "quicpipe:max_pps=7&peers=u&peers=v%20w&open_ingress=true&sub=b&exp=9&later=x"];
        let mut expected = Claims::new("a", 1_893_456_000);
        (expected.tenant, expected.peers) = ("t".to_owned(), vec!["u".to_owned(), "v w".to_owned()]);
        (expected.max_pps, expected.open_ingress) = (Some(7), true);
        assert_eq!(read(&[name.clone(), tenant.clone()], &uris), Ok(expected));

        assert_eq!(read(&[name], &["quicpipe:max_pps=many"]), Err(CertificateError::Claims));
        assert_eq!(read(&[tenant], &[]), Err(CertificateError::Names));
        assert_eq!(read(&[(DnType::CommonName, "")], &[]), Err(CertificateError::Names));
        assert_eq!(claims(b"no certificate"), Err(CertificateError::Names));
    }
}
