//! The keys that decrypt the fleet's secrets. They are derived from the current and next mesh key, and from a few
//! earlier ones.
//!
//! Secrets are resealed through Raft, which may not have quorum when the operator removes the old mesh key. So each node keeps
//! the earlier sealing keys in its data directory, sealed with the current ones. These keys are never used for authentication.

use std::io;
use std::path::PathBuf;

use causeway_proto::key::MeshKey;
use causeway_secret_file::input;
use data_encoding::HEXLOWER;
use parking_lot::{Mutex, RwLock};
use sha2::{Digest, Sha256};
use zeroize::Zeroizing;

use super::SealingKey;
use crate::base::durable::write_durably;
use crate::base::platform::on_disk;

/// Maximum number of keys kept: the current and the next key, and four earlier ones.
const KEYS_MAX: usize = 6;
const PURPOSE: &str = "sealing keys";

#[derive(Debug)]
pub(crate) struct Keyring {
    file: PathBuf,
    keys: RwLock<Keys>,
    /// Locked before `keys` is changed or stored. It is a separate lock so that readers of `keys` never wait for the disk.
    writing: Mutex<()>,
}

#[derive(Debug)]
struct Keys {
    /// All keys. The first one encrypts new values.
    all: Vec<SealingKey>,
    /// The number of keys at the start of `all` that come from the mesh key files.
    configured: usize,
    is_stored: bool,
}

impl Keyring {
    /// Reads the earlier keys from `file`. Lines that the given mesh keys do not open are ignored.
    pub(crate) fn open(file: PathBuf, current: &MeshKey, other: Option<&MeshKey>) -> Self {
        let configured: Vec<SealingKey> = std::iter::once(current).chain(other).map(SealingKey::derive).collect();
        let text = input::read_string(&file).unwrap_or_default();
        let mut lines = text.lines().filter_map(|line| HEXLOWER.decode(line.as_bytes()).ok());
        let stored = lines.find_map(|sealed| configured.iter().find_map(|key| key.open(PURPOSE, &sealed))).unwrap_or_default();
        let all = stored.as_chunks().0.iter().map(SealingKey::from_bytes).collect();
        let keyring = Self { file, writing: Mutex::default(), keys: RwLock::new(Keys { all, configured: 0, is_stored: false }) };
        keyring.set(current, other);
        keyring
    }

    /// Adds the key derived from `earlier`, so that values sealed with it can still be decrypted.
    pub(crate) fn with_earlier(mut self, earlier: Option<MeshKey>) -> Self {
        let all = &mut self.keys.get_mut().all;
        let earlier =
            earlier.map(|key| SealingKey::derive(&key)).filter(|key| all.iter().all(|kept| kept.bytes() != key.bytes()));
        all.extend(earlier);
        self
    }

    /// Identifies the key that encrypts new values.
    pub(crate) fn key_id(&self) -> [u8; 32] {
        Sha256::digest(self.keys.read().all[0].bytes()).into()
    }

    /// Makes `current` the key that encrypts new values.
    pub(crate) fn set(&self, current: &MeshKey, other: Option<&MeshKey>) {
        let writing = on_disk(|| self.writing.lock());
        let mut keys = self.keys.write();
        let mut all: Vec<SealingKey> = std::iter::once(current).chain(other).map(SealingKey::derive).collect();
        let configured = all.len();
        let earlier: Vec<SealingKey> =
            keys.all.drain(..).filter(|key| all.iter().all(|kept| kept.bytes() != key.bytes())).collect();
        all.extend(earlier);
        all.truncate(KEYS_MAX);
        *keys = Keys { is_stored: all.len() == 1, all, configured };
        drop((keys, writing));
        if let Err(error) = self.store() {
            tracing::warn!(
                %error, file = %self.file.display(), "failed to store the sealing keys; retrying"
            );
        }
    }

    /// Writes the file, unless it is current.
    pub(crate) fn store(&self) -> io::Result<()> {
        if self.keys.read().is_stored {
            return Ok(());
        }
        let _writing = on_disk(|| self.writing.lock());
        let keys = self.keys.read();
        if !keys.is_stored {
            let plain = Zeroizing::new(keys.all.iter().flat_map(|key| *key.bytes()).collect::<Vec<u8>>());
            let lines = keys.all[..keys.configured].iter().map(|key| HEXLOWER.encode(&key.seal(PURPOSE, &plain)) + "\n");
            write_durably(&self.file, lines.collect::<String>().as_bytes())?;
            drop(keys);
            self.keys.write().is_stored = true;
        }
        Ok(())
    }

    pub(crate) fn seal(&self, about: &str, value: &[u8]) -> Vec<u8> {
        self.keys.read().all[0].seal(about, value)
    }

    /// Decrypts a value. Also returns whether it was sealed with the current key.
    pub(crate) fn unseal(&self, about: &str, sealed: &[u8]) -> Option<(Zeroizing<Vec<u8>>, bool)> {
        self.keys.read().all.iter().enumerate().find_map(|(position, key)| Some((key.open(about, sealed)?, position == 0)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_earlier_key_survives_restarts_but_only_with_the_current_one() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let (old, new) = (MeshKey::generate(), MeshKey::generate());
        let open = |current, next| Keyring::open(dir.path().join("keys"), current, next);
        let sealed = open(&old, None).seal("it", b"value");
        assert!(!dir.path().join("keys").exists(), "there is nothing to keep yet");
        drop(open(&old, Some(&new)));
        for _ in 0..2 {
            assert_eq!(open(&new, None).unseal("it", &sealed), Some((b"value".to_vec().into(), false)));
        }
        let thief = MeshKey::generate();
        assert_eq!(open(&thief, None).unseal("it", &sealed), None);
    }
}
