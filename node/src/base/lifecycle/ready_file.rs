//! The ready file: written once clients are served, so that scripts and the fleet tools can wait for it and learn the ports.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use causeway_rpc::v1;
use causeway_secret_file::atomic_file::{self, Mode};
use serde::{Deserialize, Serialize};

/// Version of the format.
pub(crate) const VERSION: u32 = 1;

/// The contents of the file, documented in `docs/operations/configuration.md`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ready {
    /// The version of the file's format: `VERSION`.
    pub version: u32,
    /// The node's name.
    pub name: String,
    /// The node's ID, as 16 hex digits.
    pub node_id: String,
    /// Process id.
    pub pid: u32,
    /// The node's epoch, which increases at each start.
    pub epoch: u64,
    /// The listeners' addresses by name, under `listeners`. For compatibility, those that the first release had are also
    /// top-level fields.
    #[serde(flatten)]
    pub listeners: v1::Listeners,
    /// The node's DERP public key, as 64 hex digits.
    pub derp_public_key: String,
}

/// The file on disk, removed again on drop.
#[derive(Debug)]
pub(crate) struct ReadyFile {
    path: PathBuf,
}

/// The ready file cannot be written.
#[derive(Debug, thiserror::Error)]
#[error("--ready-file {}: {source}", path.display())]
pub(crate) struct ReadyFileError {
    path: PathBuf,
    source: io::Error,
}

impl ReadyFile {
    /// Removes what an earlier process may have left.
    ///
    /// # Errors
    /// [`ReadyFileError`] if it cannot be removed, or is not a regular file.
    pub(crate) fn clear(path: &Path) -> Result<(), ReadyFileError> {
        match atomic_file::replaceable(path).and_then(fs::remove_file) {
            Err(source) if source.kind() != io::ErrorKind::NotFound => Err(ReadyFileError { path: path.to_owned(), source }),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Writes the file atomically.
    ///
    /// # Errors
    /// [`ReadyFileError`].
    pub(crate) fn write(path: &Path, ready: &Ready) -> Result<Self, ReadyFileError> {
        let file = Self { path: path.to_owned() };
        file.replace(ready).map(|()| file)
    }

    /// Replaces the contents, as [`Self::write`] does.
    ///
    /// # Errors
    /// [`ReadyFileError`].
    pub(crate) fn replace(&self, ready: &Ready) -> Result<(), ReadyFileError> {
        let path = &self.path;
        let failed = |source| ReadyFileError { path: path.clone(), source };
        let mut text = serde_json::to_vec_pretty(ready).map_err(|error| failed(error.into()))?;
        text.push(b'\n');
        causeway_control::on_disk(|| atomic_file::replace(path, &text, Mode::Masked(0o666))).map_err(failed)
    }
}

impl Drop for ReadyFile {
    fn drop(&mut self) {
        // Errors are ignored, because the process is exiting and the next start removes a leftover file.
        drop(Self::clear(&self.path));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods, reason = "tests read their own files")]

    use super::*;

    #[test]
    fn the_file_holds_every_field_and_goes_away_with_its_process() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let path = dir.path().join("ready.json");
        let ready = Ready {
            version: VERSION,
            name: "a-1".into(),
            node_id: "00".repeat(8),
            pid: 7,
            epoch: 3,
            listeners: v1::Listeners::new([("derp".into(), "127.0.0.1:1".into()), ("tx3".into(), "127.0.0.1:2".into())].into()),
            derp_public_key: "ab".repeat(32),
        };
        let file = ReadyFile::write(&path, &ready).expect("written");
        let text = fs::read_to_string(&path).expect("readable");
        assert_eq!(serde_json::from_str::<Ready>(&text).expect("JSON"), ready);
        let json: serde_json::Value = serde_json::from_str(&text).expect("JSON");
        assert_eq!((&json["derp"], &json["mesh"]), (&"127.0.0.1:1".into(), &"".into()), "fields of the first release stay");
        assert_eq!((&json["listeners"]["derp"], &json["listeners"]["tx3"]), (&"127.0.0.1:1".into(), &"127.0.0.1:2".into()));
        assert_eq!(fs::read_dir(dir.path()).expect("listable").count(), 1, "no temporary file stays");
        drop(file);
        assert!(!path.exists());
        ReadyFile::clear(&path).expect("nothing to clear is fine");

        let link = dir.path().join("link");
        std::os::unix::fs::symlink(&path, &link).expect("linked");
        ReadyFile::clear(&link).expect("a dangling link is fine");
        let file = ReadyFile::write(&link, &ready).expect("written");
        assert!(path.is_file());
        drop(file);
        assert!(link.is_symlink() && !path.exists());
    }
}
