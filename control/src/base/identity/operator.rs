//! Authenticates operators. An operator holds a certificate from the operator CA, and its single Organization field
//! names the role.

use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use causeway_rpc::order::signed_bytes;
use causeway_rpc::v1;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::{CertificateDer, UnixTime};
use webpki::{EndEntityCert, KeyUsage, anchor_from_trusted_cert};
use x509_parser::prelude::{FromDer, X509Certificate};

/// Maximum length of a certificate chain.
const CHAIN_LEN_MAX: usize = 4;

/// What an operator may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// May only read.
    Viewer,
    /// May read and make changes.
    Operator,
}

impl Role {
    fn of_organization(name: &str) -> Option<Self> {
        match name {
            "viewer" => Some(Self::Viewer),
            "operator" => Some(Self::Operator),
            _ => None,
        }
    }

    /// The role in a certificate's single Organization field, and the name of its holder.
    #[must_use]
    pub fn in_certificate(certificate: &[u8]) -> Option<(Self, String)> {
        let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
        let mut organizations = certificate.subject().iter_organization();
        let role = Self::of_organization(organizations.next()?.as_str().ok()?);
        let name = certificate.subject().iter_common_name().next().and_then(|name| name.as_str().ok()).unwrap_or_default();
        role.filter(|_| organizations.next().is_none()).map(|role| (role, name.to_owned()))
    }
}

/// Why a signature is not a valid operator's signature.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SignatureError {
    #[error("the signature has no certificate")]
    NoCertificate,
    #[error("the signing certificate is not from the fleet's operator CA")]
    OtherCa,
    #[error("the signing certificate is expired or not yet valid: issue a new one with `causeway operator-ca issue`")]
    Expired,
    #[error("the signing certificate is invalid: {0:?}")]
    Certificate(webpki::Error),
    #[error("the signing certificate lacks the role `operator`")]
    Role,
    #[error("the signature does not match the certificate or the request")]
    Forged,
}

/// Verifies a signature against the `cas`, and returns the operator's name.
pub(crate) fn signer(signed: &v1::SignedOrder, cas: &[&Bytes], now: SystemTime) -> Result<String, SignatureError> {
    let der = |bytes: &Bytes| CertificateDer::from(bytes.to_vec());
    let chain: Vec<_> = signed.certificates.iter().take(CHAIN_LEN_MAX).map(der).collect();
    let (own, issuers) = chain.split_first().ok_or(SignatureError::NoCertificate)?;
    let certificate = EndEntityCert::try_from(own).map_err(SignatureError::Certificate)?;
    let cas: Vec<_> = cas.iter().copied().map(der).collect();
    let anchors: Vec<_> = cas.iter().filter_map(|ca| anchor_from_trusted_cert(ca).ok()).collect();
    let algorithms = aws_lc_rs::default_provider().signature_verification_algorithms.all;
    let now = UnixTime::since_unix_epoch(now.duration_since(UNIX_EPOCH).unwrap_or_default());
    let verified = certificate.verify_for_usage(algorithms, &anchors, issuers, now, KeyUsage::client_auth(), None, None);
    verified.map_err(|error| match error {
        // webpki returns `InvalidSignatureForPublicKey` if the other CA has the same name as the fleet's.
        webpki::Error::UnknownIssuer | webpki::Error::InvalidSignatureForPublicKey => SignatureError::OtherCa,
        webpki::Error::CertExpired { .. } | webpki::Error::CertNotValidYet { .. } => SignatureError::Expired,
        other => SignatureError::Certificate(other),
    })?;
    let message = signed_bytes(&signed.order);
    if !algorithms.iter().any(|algorithm| certificate.verify_signature(*algorithm, &message, &signed.signature).is_ok()) {
        return Err(SignatureError::Forged);
    }
    match Role::in_certificate(own) {
        Some((Role::Operator, name)) => Ok(name),
        Some((Role::Viewer, _)) | None => Err(SignatureError::Role),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::time::Duration;

    use proptest::prelude::*;
    use prost::Message;
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, SigningKey};

    use super::*;

    /// An operators' CA.
    pub(crate) struct Operators {
        issuer: Issuer<'static, KeyPair>,
        pub(crate) der: Bytes,
    }

    /// A key and its certificate.
    pub(crate) struct Operator {
        key: KeyPair,
        certificate: Bytes,
    }

    impl Operators {
        pub(crate) fn new() -> Self {
            let (key, mut params) = (KeyPair::generate().expect("a key"), CertificateParams::default());
            params.distinguished_name.push(DnType::CommonName, "operators");
            params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
            let der = params.self_signed(&key).expect("a certificate").der().to_vec().into();
            Self { issuer: Issuer::new(params, key), der }
        }

        pub(crate) fn issue(&self, name: &str, organizations: &[&str]) -> Operator {
            let (key, mut params) = (KeyPair::generate().expect("a key"), CertificateParams::default());
            params.distinguished_name.push(DnType::CommonName, name);
            for organization in organizations {
                params.distinguished_name.push(DnType::OrganizationName, *organization);
            }
            params.not_after = (SystemTime::now() + Duration::from_secs(3600)).into();
            let certificate = params.signed_by(&key, &self.issuer).expect("a certificate").der().to_vec().into();
            Operator { key, certificate }
        }
    }

    impl Operator {
        pub(crate) fn sign(&self, order: &v1::Order) -> v1::SignedOrder {
            let order = order.encode_to_vec();
            let signature = self.key.sign(&signed_bytes(&order)).expect("signed").into();
            v1::SignedOrder { order: order.into(), signature, certificates: vec![self.certificate.clone()] }
        }
    }

    #[test]
    fn a_role_is_exactly_one_known_organization() {
        let role = |organizations: &[&str]| Role::in_certificate(&Operators::new().issue("alice", organizations).certificate);
        assert_eq!(role(&["viewer"]), Some((Role::Viewer, "alice".to_owned())));
        assert_eq!(role(&["operator"]), Some((Role::Operator, "alice".to_owned())));
        assert_eq!(role(&["Operator"]), None);
        assert_eq!(role(&[]), None);
    }

    #[test]
    fn a_signature_is_of_an_operator_of_the_fleet_or_nobodys() {
        let (ours, others) = (Operators::new(), Operators::new());
        let (now, order) = (SystemTime::now(), v1::Order { fleet_id: "f".to_owned(), ..v1::Order::default() });
        let by = |operators: &Operators, role: &str| operators.issue("alice", &[role]).sign(&order);
        let good = by(&ours, "operator");
        assert_eq!(signer(&good, &[&others.der, &ours.der], now), Ok("alice".to_owned()));
        assert_eq!(signer(&good, &[&others.der], now), Err(SignatureError::OtherCa));
        assert_eq!(signer(&good, &[], now), Err(SignatureError::OtherCa));
        assert_eq!(signer(&good, &[&ours.der], now + Duration::from_secs(7200)), Err(SignatureError::Expired));
        assert_eq!(signer(&by(&ours, "viewer"), &[&ours.der], now), Err(SignatureError::Role));
        let bare = v1::SignedOrder { certificates: Vec::new(), ..good.clone() };
        assert_eq!(signer(&bare, &[&ours.der], now), Err(SignatureError::NoCertificate));
        let swapped = v1::SignedOrder { certificates: by(&ours, "operator").certificates, ..good.clone() };
        assert_eq!(signer(&swapped, &[&ours.der], now), Err(SignatureError::Forged));
        // A signature that the same key made without the domain label is rejected.
        let elsewhere = v1::SignedOrder { order: signed_bytes(&good.order).into(), ..good };
        assert_eq!(signer(&elsewhere, &[&ours.der], now), Err(SignatureError::Forged));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn whatever_is_changed_on_the_way_is_refused(place: prop::sample::Index, bit in 0_u8..8, junk: Vec<u8>) {
            let operators = Operators::new();
            let good = operators.issue("alice", &["operator"]).sign(&v1::Order { fleet_id: "f".to_owned(), signed_at_us: 7, wish: None });
            let mut bytes = good.encode_to_vec();
            bytes[place.index(good.encoded_len())] ^= 1 << bit;
            if let Ok(changed) = v1::SignedOrder::decode(&bytes[..]) && changed != good {
                prop_assert!(signer(&changed, &[&operators.der], SystemTime::now()).is_err());
            }
            let junk = v1::SignedOrder { certificates: vec![junk.into()], ..good };
            prop_assert!(signer(&junk, &[&operators.der], SystemTime::now()).is_err());
        }
    }
}
