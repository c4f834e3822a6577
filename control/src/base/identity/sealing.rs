//! Seals (encrypts and authenticates) values that only the fleet's nodes may read, with a key derived from the mesh key.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use causeway_proto::key::MeshKey;
use causeway_rpc::policy::SEALING_LABEL;
use hkdf::Hkdf;
use sha2::Sha256;
use zeroize::Zeroizing;

/// The encryption key that is derived from one mesh key.
pub(crate) struct SealingKey(LessSafeKey, Zeroizing<[u8; 32]>);

impl std::fmt::Debug for SealingKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SealingKey(redacted)")
    }
}

impl SealingKey {
    /// Derives the key. The result is the same on every node.
    ///
    /// # Panics
    /// Never: the lengths are constants that fit.
    pub(crate) fn derive(mesh_key: &MeshKey) -> Self {
        let mut key = Zeroizing::new([0; 32]);
        Hkdf::<Sha256>::new(None, mesh_key.expose_bytes())
            .expand(SEALING_LABEL, &mut *key)
            .expect("32 bytes are within HKDF's limit");
        Self::from_bytes(&key)
    }

    pub(crate) fn from_bytes(key: &[u8; 32]) -> Self {
        Self(LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key).expect("the cipher's keys have 32 bytes")), Zeroizing::new(*key))
    }

    pub(super) fn bytes(&self) -> &[u8; 32] {
        &self.1
    }

    /// Encrypts `value`, with `about` as associated data. The output starts with the nonce.
    ///
    /// # Panics
    /// Never: no stored value comes near the cipher's length limit.
    pub(crate) fn seal(&self, about: &str, value: &[u8]) -> Vec<u8> {
        let nonce: [u8; NONCE_LEN] = rand::random();
        let mut sealed = value.to_vec();
        self.0
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(about.as_bytes()), &mut sealed)
            .expect("it is shorter than the cipher's limit");
        [&nonce[..], &sealed].concat()
    }

    /// Decrypts a sealed value. `None` if it was sealed with another key or has been modified.
    pub(crate) fn open(&self, about: &str, sealed: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
        let (nonce, sealed) = sealed.split_first_chunk::<NONCE_LEN>()?;
        let mut value = Zeroizing::new(sealed.to_vec());
        let len = self.0.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::from(about.as_bytes()), &mut value).ok()?.len();
        value.truncate(len);
        Some(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whoever_has_the_mesh_key_can_open_and_nobody_else() {
        let mesh_key = MeshKey::generate();
        let sealed = SealingKey::derive(&mesh_key).seal("tx3/a", b"a private key");
        let key = SealingKey::derive(&mesh_key);
        assert_eq!(key.open("tx3/a", &sealed).as_deref().map(Vec::as_slice), Some(&b"a private key"[..]));
        assert!(!sealed.windows(7).any(|part| part == b"private"));
        assert_ne!(key.seal("tx3/a", b"a private key"), sealed);
        assert!(SealingKey::derive(&MeshKey::generate()).open("tx3/a", &sealed).is_none());
        assert!(key.open("tx3/b", &sealed).is_none() && key.open("tx3/a", &sealed[1..]).is_none() && key.open("", &[]).is_none());
    }
}
