//! The guests of an exposed service: one file for each, in a directory beside the service's key.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::Context;
use causeway_client::tx3::Identity;
use causeway_proto::time::{unix_us, whole_us};
use causeway_proto::tunnel::ticket::SECRET_LEN;
use causeway_secret_file::atomic_file;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::base::failure::Failure;
use crate::base::files::write_private;

/// The guest whose address `expose` prints. It exists without a file.
pub(super) const DEFAULT: &str = "default";
const SUFFIX: &str = ".json";
const FILE_LEN_MAX: u64 = 4096;

pub(super) type Secret = [u8; SECRET_LEN];

/// The content of a guest's file. Unknown fields are rejected, because a field from a later release may restrict the guest.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Guest {
    /// `None`: the default guest was removed.
    secret: Option<Secret>,
    pub(super) expires_at_us: Option<u64>,
}

impl Guest {
    pub(super) fn valid_secret(&self) -> Option<Secret> {
        self.secret.filter(|_| self.expires_at_us.is_none_or(|at| at > unix_us(SystemTime::now())))
    }
}

pub(super) struct Guests {
    dir: PathBuf,
    default: Secret,
}

impl Guests {
    /// The guests of the `identity` in `file`. A new key in the same file starts without any.
    pub(super) fn of(identity: &Identity, file: &Path) -> Self {
        let tag = data_encoding::HEXLOWER.encode(&identity.digest().as_bytes()[..4]);
        // Do not change this derivation: the addresses that earlier releases have printed depend on it.
        let hash = Sha256::new_with_prefix("causeway address secret").chain_update(identity.expose_pem().as_bytes()).finalize();
        Self { dir: file.with_added_extension(format!("{tag}.guests")), default: std::array::from_fn(|at| hash[at]) }
    }

    /// Lists the guests, including expired ones. A damaged file admits no guest, and does not affect the others.
    pub(super) fn list(&self) -> anyhow::Result<BTreeMap<String, Guest>> {
        let mut guests = BTreeMap::from([(DEFAULT.to_owned(), Guest { secret: Some(self.default), expires_at_us: None })]);
        let files = match fs::read_dir(&self.dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(guests),
            files => files.and_then(Iterator::collect::<io::Result<Vec<_>>>).with_context(|| self.dir.display().to_string())?,
        };
        for path in files.iter().map(fs::DirEntry::path).filter(|path| path.is_file()) {
            if let Some(name) = path.file_name().and_then(|name| name.to_str()?.strip_suffix(SUFFIX)) {
                let file = File::open(&path).with_context(|| path.display().to_string())?;
                guests.insert(
                    name.to_owned(),
                    serde_json::from_reader(BufReader::new(file.take(FILE_LEN_MAX))).unwrap_or_default(),
                );
            }
        }
        guests.retain(|_, guest| guest.secret.is_some());
        Ok(guests)
    }

    /// Adds or updates a guest, and returns its secret. A guest that is still valid keeps its secret, and also keeps its expiry
    /// if `lifetime` is `None`.
    pub(super) fn add(&self, name: &str, lifetime: Option<Duration>) -> anyhow::Result<Secret> {
        let before = self.list()?.remove(name).filter(|guest| guest.valid_secret().is_some()).unwrap_or_default();
        let secret = before.secret.unwrap_or_else(rand::random);
        let expiry = lifetime.map(|lifetime| unix_us(SystemTime::now()).saturating_add(whole_us(lifetime)));
        self.write(name, Guest { secret: Some(secret), expires_at_us: expiry.or(before.expires_at_us) }).map(|()| secret)
    }

    pub(super) fn remove(&self, name: &str) -> Result<(), Failure> {
        if !self.list()?.contains_key(name) {
            return Err(Failure::NotFound(format!("this service has no guest {name}: --guests lists them")));
        }
        if name == DEFAULT {
            return Ok(self.write(name, Guest::default())?);
        }
        let file = self.file(name);
        Ok(fs::remove_file(&file).and_then(|()| atomic_file::sync_dir(&self.dir)).with_context(|| file.display().to_string())?)
    }

    fn write(&self, name: &str, guest: Guest) -> anyhow::Result<()> {
        let file = self.file(name);
        write_private(&file, &serde_json::to_vec(&guest)?).with_context(|| file.display().to_string())
    }

    fn file(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}{SUFFIX}"))
    }
}
