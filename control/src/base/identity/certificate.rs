//! Issues this node's certificates for the mesh port and the operator port. They are signed by the fleet CA and exist only in
//! memory.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use causeway_proto::id::NodeId;
use parking_lot::Mutex;
use rcgen::{CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose, SanType};
use rustls::crypto::aws_lc_rs::sign::any_ecdsa_type;
use rustls::sign::CertifiedKey;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use super::{FleetCa, NodeKey};

/// How far a certificate's validity is backdated, because a peer's clock may be behind.
const BACKDATED: Duration = Duration::from_secs(48 * 3600);
/// How long a certificate is valid after it is issued.
const VALID_FOR: Duration = Duration::from_secs(7 * 24 * 3600);
/// A certificate older than this is reissued at the next connection.
const RENEW_AFTER: Duration = Duration::from_secs(24 * 3600);
/// The TLS server name of every node. It carries no information, because a peer is identified by its key.
pub(super) const MESH_SERVER_NAME: &str = "node.causeway.internal";

/// The last certificate of one kind, and when it was issued.
#[derive(Debug)]
pub(super) struct Cached<T>(Mutex<Option<(T, SystemTime)>>);

impl<T: Clone> Cached<T> {
    pub(super) const fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Calls `mint` if the certificate is older than `RENEW_AFTER`, or the clock has moved back to before its issue.
    pub(super) fn get(&self, now: SystemTime, mint: impl FnOnce(SystemTime) -> T) -> T {
        let mut cached = self.0.lock();
        cached.take_if(|(_, minted_at)| !now.duration_since(*minted_at).is_ok_and(|age| age <= RENEW_AFTER));
        cached.get_or_insert_with(|| (mint(now), now)).0.clone()
    }
}

/// A server certificate of `node`, valid from 48 h before `now` to 7 d after.
fn server_params(node: NodeId, now: SystemTime) -> CertificateParams {
    let mut params = CertificateParams::default();
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, format!("causeway node {node}"));
    params.distinguished_name = name;
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let uri = format!("causeway://node/{node}");
    params.subject_alt_names = vec![
        SanType::DnsName(MESH_SERVER_NAME.try_into().expect("the constant is ASCII")),
        SanType::URI(uri.as_str().try_into().expect("hex digits are ASCII")),
    ];
    params.not_before = (now - BACKDATED).into();
    params.not_after = (now + VALID_FOR).into();
    params
}

/// Issues a certificate with a new P-256 key for the operator port. With `ecdsa_only`, its signature is P-256 too.
///
/// gRPC's C core, which Python, C++ and Ruby use, does not accept the node's Ed25519 key in a handshake. The mesh accepts only
/// Ed25519 keys, so this certificate cannot be used to impersonate the node there.
pub(super) fn mint_for_operator_port(ca: &FleetCa, node: NodeId, ecdsa_only: bool, now: SystemTime) -> Arc<CertifiedKey> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("AWS-LC generates P-256 keys");
    let (issuer, intermediate) = ecdsa_only.then(|| ca.ecdsa()).unzip();
    let mut params = server_params(node, now);
    // The two authorities have the same name.
    params.use_authority_key_identifier_extension = true;
    let certificate = params.signed_by(&key, issuer.as_ref().unwrap_or(ca.issuer())).expect("the fixed parameters are valid");
    let signer = any_ecdsa_type(&PrivateKeyDer::Pkcs8(key.serialize_der().into())).expect("the key is P-256");
    Arc::new(CertifiedKey::new([certificate.into()].into_iter().chain(intermediate).collect(), signer))
}

/// Issues the mesh certificate of `key`.
pub(super) fn mint_for_mesh(ca: &FleetCa, key: &NodeKey, now: SystemTime) -> CertificateDer<'static> {
    let mut params = server_params(key.node_id(), now);
    params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
    params.signed_by(key.key_pair(), ca.issuer()).expect("the fixed parameters are valid").into()
}
