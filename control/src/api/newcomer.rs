//! The data directory of a machine that waits to be enrolled, and the files that enrolment writes (`enrolment.md`).

use std::path::{Path, PathBuf};

use causeway_proto::enrolment::Incarnation;
use causeway_proto::key::MeshKey;
use causeway_secret_file::input;
use zeroize::Zeroizing;

use crate::base::durable::write_durably;
use crate::fleet::data_dir::{DataDir, DataDirError, INCARNATION_FILE, MESH_KEY_FILE};
use crate::fleet::error::StartError;

/// The file in which an enrolled machine stores the mesh key. Its existence marks the enrolment as complete.
#[must_use]
pub fn mesh_key_file(data_dir: &Path) -> PathBuf {
    data_dir.join(MESH_KEY_FILE)
}

/// The ID that distinguishes this machine from earlier ones of the same name, derived from its enrolment nonce. Zero if the
/// machine got its mesh key without enrolment.
#[must_use]
pub fn incarnation(data_dir: &Path) -> Incarnation {
    let text = input::read_string(data_dir.join(INCARNATION_FILE)).unwrap_or_default();
    text.trim_end().parse().unwrap_or_default()
}

/// A machine that has no mesh key yet. It holds the data directory until the node takes it over.
#[derive(Debug)]
pub struct Newcomer(DataDir);

impl Newcomer {
    /// Creates or opens the data directory.
    ///
    /// # Errors
    /// The errors that the node's start would return.
    pub fn open(data_dir: &Path, name: &str) -> Result<Self, StartError> {
        Ok(Self(DataDir::open(data_dir, name)?))
    }

    /// Stores the mesh keys. After a crash, the machine is either fully enrolled or still waiting.
    ///
    /// # Errors
    /// A file cannot be written. The error names it.
    pub fn keep(&self, by: Incarnation, key: &MeshKey, next: Option<&MeshKey>) -> Result<(), DataDirError> {
        let write = |file: &str, text: &str| {
            let (path, text) = (self.0.path().join(file), Zeroizing::new(format!("{text}\n")));
            write_durably(&path, text.as_bytes()).map_err(DataDirError::io(&path))
        };
        write(INCARNATION_FILE, &by.to_string())?;
        if let Some(next) = next {
            write(&format!("{MESH_KEY_FILE}.next"), &Zeroizing::new(next.expose_hex()))?;
        }
        // Write the mesh key last, because it marks the enrolment as complete.
        write(MESH_KEY_FILE, &Zeroizing::new(key.expose_hex()))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods, reason = "tests read their own files")]

    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn what_is_kept_is_private_and_tells_by_which_nonce_it_came() {
        let dir = tempfile::tempdir().expect("a directory");
        let newcomer = Newcomer::open(dir.path(), "a1").expect("a new machine");
        assert!(Newcomer::open(dir.path(), "a1").is_err(), "one process at a time");
        assert_eq!(incarnation(dir.path()), Incarnation::default());
        let (by, key, next) = (Incarnation([7; 8]), MeshKey::generate(), MeshKey::generate());
        newcomer.keep(by, &key, Some(&next)).expect("kept");
        assert_eq!(incarnation(dir.path()), by);
        for (file, wanted) in [("mesh.key", &key), ("mesh.key.next", &next)] {
            let path = dir.path().join(file);
            assert_eq!(MeshKey::from_typed(&std::fs::read_to_string(&path).expect("a file")).as_ref(), Ok(wanted));
            assert_eq!(std::fs::metadata(&path).expect("a file").permissions().mode() & 0o777, 0o600);
        }
    }
}
