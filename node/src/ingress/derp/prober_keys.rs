//! The keys with which nodes probe each other's DERP port.
//!
//! A prober's client key is derived from the mesh key and the app name of its login, so only a holder of the mesh key can log in
//! as a prober.

use std::sync::Arc;

use causeway_control::identity::FleetCa;
use causeway_control::{MeshKeys, MeshTls};
use causeway_proto::derp::handshake::server::Login;
use causeway_proto::id::NodeId;
use causeway_proto::key::{KEY_LEN, MeshKey, NodePrivate, NodePublic};
use hkdf::Hkdf;
use sha2::Sha256;
use zeroize::Zeroizing;

/// The prefix of a prober's app name. It is followed by 16 random hex digits, so that each login derives a different key.
const APP_NAME_PREFIX: &str = "causeway-prober/";

const HKDF_LABEL: &[u8] = b"causeway prober client key v1";

/// Creates and recognises the logins of probers.
#[derive(Clone, Debug)]
pub(crate) struct ProberKeys {
    pub(crate) mesh_keys: MeshKeys,
    pub(crate) tls: Arc<MeshTls>,
}

impl ProberKeys {
    /// The app name and the key for one login.
    pub(crate) fn generate(&self) -> (String, NodePrivate) {
        let (current, next) = self.mesh_keys.given();
        // During a rotation, only the key that this node presents on the mesh port is known to all others.
        let in_use = next.filter(|next| *FleetCa::derive(next).certificate() == self.tls.ca_certificate()).unwrap_or(current);
        let app_name = format!("{APP_NAME_PREFIX}{:016x}", rand::random::<u64>());
        let key = derive(&in_use, &app_name);
        (app_name, key)
    }

    pub(crate) fn is_prober(&self, Login { key, info, .. }: &Login) -> bool {
        info.app_name.starts_with(APP_NAME_PREFIX) && {
            let (current, next) = self.mesh_keys.given();
            [Some(current), next].iter().flatten().any(|mesh_key| derive(mesh_key, &info.app_name).public() == *key)
        }
    }
}

fn derive(mesh_key: &MeshKey, app_name: &str) -> NodePrivate {
    let mut bytes = Zeroizing::new([0; KEY_LEN]);
    Hkdf::<Sha256>::new(None, mesh_key.expose_bytes())
        .expand_multi_info(&[HKDF_LABEL, app_name.as_bytes()], &mut *bytes)
        .expect("32 bytes are within HKDF's limit");
    NodePrivate::from_bytes(*bytes)
}

/// Generates the key at which the probing node receives its probe packet. The key starts with the node's ID, so it can be routed
/// without a presence claim.
pub(crate) fn mailbox_key(node: NodeId) -> NodePublic {
    let mut bytes: [u8; KEY_LEN] = rand::random();
    bytes[..8].copy_from_slice(&node.0.to_be_bytes());
    NodePublic::from_bytes(bytes)
}

pub(crate) const fn node_of_mailbox(key: &NodePublic) -> NodeId {
    let [a, b, c, d, e, f, g, h, ..] = *key.as_bytes();
    NodeId(u64::from_be_bytes([a, b, c, d, e, f, g, h]))
}
