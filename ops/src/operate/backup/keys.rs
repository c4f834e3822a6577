//! The mesh keys that unseal a backup, and their encrypted copy in it.

use std::path::Path;

use age::secrecy::SecretString;
use age::{DecryptError, scrypt};
use anyhow::Context;
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce};
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use causeway_proto::key::MeshKey;
use causeway_rpc::policy::{SEALING_LABEL, item_purpose};
use causeway_rpc::wire::backup::Item;
use data_encoding::BASE64;
use zeroize::Zeroizing;

use crate::base::failure::Failure;
use crate::base::text;

/// The scrypt work factor, which needs 128 MiB. By default age would choose it by this machine's speed, but a small server must
/// be able to open the file.
const WORK_FACTOR: u8 = 17;
/// The largest work factor that is accepted for decryption. It needs 256 MiB.
const WORK_FACTOR_MAX: u8 = 18;
/// Maximum length of the encrypted keys in base64. Two keys need a tenth of it.
const ENCRYPTED_LEN_MAX: usize = 4096;

/// The mesh key, and the next one during a rotation.
#[derive(Default)]
pub(crate) struct Keys(pub(crate) Vec<MeshKey>);

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Unopened {
    #[error("wrong passphrase")]
    WrongPassphrase,
    #[error("mesh_keys: the work factor is {0}, and the limit is {WORK_FACTOR_MAX}; use an unedited copy, or --mesh-key-file")]
    ExcessiveWork(u8),
    #[error("mesh_keys: is damaged; use another copy, or --mesh-key-file")]
    Damaged,
}

impl Keys {
    pub(super) fn from_file(file: &Path) -> Result<Self, Failure> {
        let wrong = |why: String| Failure::Usage(format!("--mesh-key-file: {}: {why}", file.display()));
        let text = Zeroizing::new(text::read(file).map_err(|error| wrong(error.to_string()))?);
        Ok(Self(vec![MeshKey::from_typed(&text).map_err(|error| wrong(format!("invalid mesh key: {error}")))?]))
    }

    /// `None` unless there are one or two valid keys.
    pub(super) fn from_hex<'a>(keys: impl Iterator<Item = &'a str>) -> Option<Self> {
        let keys: Vec<MeshKey> = keys.map(|key| MeshKey::from_typed(key).ok()).collect::<Option<_>>()?;
        (1..=2).contains(&keys.len()).then_some(Self(keys))
    }

    /// Encrypts the keys, one per line, as an age file, and returns that in base64.
    pub(super) fn encrypt(&self, passphrase: SecretString) -> anyhow::Result<String> {
        let mut recipient = scrypt::Recipient::new(passphrase);
        recipient.set_work_factor(WORK_FACTOR);
        let lines = Zeroizing::new(self.0.iter().map(|key| key.expose_hex() + "\n").collect::<String>());
        Ok(BASE64.encode(&age::encrypt(&recipient, lines.as_bytes()).context("failed to encrypt the mesh key")?))
    }

    pub(super) fn decrypt(encrypted: &str, passphrase: SecretString) -> Result<Self, Unopened> {
        if encrypted.len() > ENCRYPTED_LEN_MAX {
            return Err(Unopened::Damaged);
        }
        let encrypted = BASE64.decode(encrypted.as_bytes()).map_err(|_| Unopened::Damaged)?;
        let mut identity = scrypt::Identity::new(passphrase);
        identity.set_max_work_factor(WORK_FACTOR_MAX);
        match age::decrypt(&identity, &encrypted).map(Zeroizing::new) {
            Ok(lines) => Self::from_hex(String::from_utf8_lossy(&lines).lines()).ok_or(Unopened::Damaged),
            Err(DecryptError::DecryptionFailed) => Err(Unopened::WrongPassphrase),
            Err(DecryptError::ExcessiveWork { required, .. }) => Err(Unopened::ExcessiveWork(required)),
            Err(_) => Err(Unopened::Damaged),
        }
    }

    pub(super) fn unseal(&self, item: &Item) -> Option<Zeroizing<Vec<u8>>> {
        self.0.iter().find_map(|key| unseal(key, item))
    }

    /// The key that has sealed one of `items`.
    pub(super) fn sealer_of(&self, items: &[Item]) -> Option<&MeshKey> {
        self.0.iter().find(|key| items.iter().any(|item| unseal(key, item).is_some()))
    }
}

/// Decrypts an item as a node does, because `init --restore` has no node yet.
fn unseal(key: &MeshKey, item: &Item) -> Option<Zeroizing<Vec<u8>>> {
    let secret = Salt::new(HKDF_SHA256, &[]).extract(key.expose_bytes());
    let cipher = LessSafeKey::new(secret.expand(&[SEALING_LABEL], &AES_256_GCM).ok()?.into());
    let (nonce, sealed) = item.sealed.split_first_chunk::<NONCE_LEN>()?;
    let purpose = Aad::from(item_purpose(&item.kind, &item.node));
    let mut value = Zeroizing::new(sealed.to_vec());
    let len = cipher.open_in_place(Nonce::assume_unique_for_key(*nonce), purpose, &mut value).ok()?.len();
    value.truncate(len);
    Some(value)
}
