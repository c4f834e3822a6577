//! The node's data directory. Only one process may use it at a time, and it belongs to one node name permanently.
//!
//! ```text
//! DATA_DIR/lock                 flock held while a process uses the directory
//! DATA_DIR/version              version of this layout; 1 if missing, because release 0.1.0 did not write it
//! DATA_DIR/identity/node.key    Ed25519 identity key
//! DATA_DIR/identity/name        the node's name, written on first start
//! DATA_DIR/identity/epoch       counter raised at each start; without a leading `+` if a release before 0.7.0 wrote it
//! DATA_DIR/identity/incarnation  ID derived from the machine's enrolment nonce, if it was enrolled
//! DATA_DIR/identity/voter       exists once the node has voted in a fleet with other nodes
//! DATA_DIR/identity/evicted     exists once the node has learned that it is evicted
//! DATA_DIR/identity/rejoin      makes the next start discard the fleet's state and join again
//! DATA_DIR/identity/sealing-keys  keys for secrets that earlier mesh keys sealed, themselves sealed with the current one
//! DATA_DIR/identity/next-key-in-use  fingerprint of the next mesh key, from when the node presents it until the rotation ends
//! DATA_DIR/mesh.key             the mesh key, if the machine was enrolled; mesh.key.next as well while it is being changed
//! DATA_DIR/raft/0/              log, snapshots and history of Raft group 0
//! DATA_DIR/checkpoint/          the last members, evictions and settings, for a start without Raft
//! DATA_DIR/restart              marker from an exiting process, which lets the next one skip its startup queries
//! DATA_DIR/derpmap.json         the last DERP map that was served
//! DATA_DIR/ran-open.json        what has stayed open to strangers since a release before 0.7.0
//! DATA_DIR/deny-HEX             the last keys of a deny file, which apply if it is emptied; HEX is a digest of its path
//! ```

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use causeway_proto::id::Epoch;
use causeway_secret_file::input;
use rustix::fs::{FlockOperation, flock};

use crate::base::durable::{make_dir, remove_durably, write_durably};
use crate::raft::Storage;
use crate::raft::types::GROUP_ID;

/// The paths of files, relative to the data directory.
const VERSION_FILE: &str = "version";
const NAME_FILE: &str = "identity/name";
pub(crate) const EVICTED_FILE: &str = "identity/evicted";
pub(crate) const REJOIN_FILE: &str = "identity/rejoin";
pub(crate) const VOTER_FILE: &str = "identity/voter";
pub(crate) const CHECKPOINT_DIR: &str = "checkpoint";
const NEXT_KEY_IN_USE_FILE: &str = "identity/next-key-in-use";
pub(crate) const NODE_KEY_FILE: &str = "identity/node.key";
pub(crate) const INCARNATION_FILE: &str = "identity/incarnation";
pub(crate) const SEALING_KEYS_FILE: &str = "identity/sealing-keys";
pub(crate) const MESH_KEY_FILE: &str = "mesh.key";

/// Migrates a data directory from one version to the next. It must tolerate missing files, and a migration that a killed process
/// left half done.
type Upgrade = fn(&Path) -> io::Result<()>;

/// The migrations from version 1 to 2, from 2 to 3, and so on.
///
/// A release that changes the directory's contents, or upgrades a crate that writes them, adds one here, with a test on a
/// directory written by the previous release.
const UPGRADES: &[Upgrade] = &[];

/// Why the data directory cannot be used. Every message names the directory or file.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// A file or directory cannot be read or created.
    #[error("data directory: {path}: {source}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// What went wrong.
        source: io::Error,
    },
    /// Another process holds the lock.
    #[error("data directory {path} is in use by another process: stop that process, or give this node a directory of its own")]
    InUse {
        /// The directory.
        path: PathBuf,
    },
    /// The directory belongs to a node of another name.
    #[error(
        "{path} is the data directory of node `{owner}`, not of `{name}`: set `data_dir` to this node's own directory, or `name` to `{owner}`"
    )]
    OtherNode {
        /// The directory.
        path: PathBuf,
        /// The name it was first used under.
        owner: String,
        /// The name in the configuration.
        name: String,
    },
    /// A newer release has changed the directory.
    #[error(
        "data directory {path} has version {found}, and this release supports at most {known}: install the release that used it last, or a newer one"
    )]
    Newer {
        /// The directory.
        path: PathBuf,
        /// Its version.
        found: usize,
        /// The highest one that this release knows.
        known: usize,
    },
    /// The version cannot be read.
    #[error(
        "{path} is damaged: it must hold the version of the data directory, one positive decimal number; release 0.1.0 used version 1"
    )]
    NoVersion {
        /// The file.
        path: PathBuf,
    },
}

impl DataDirError {
    pub(crate) fn io(path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Io { path, source }
    }
}

/// A locked data directory. Dropping it releases the lock.
#[derive(Debug)]
pub(crate) struct DataDir {
    path: PathBuf,
    _lock: File,
}

impl DataDir {
    /// Creates (with mode 0700) or opens the directory, locks it, and checks that it belongs to the node called `name`.
    ///
    /// # Errors
    /// [`DataDirError`], naming the directory.
    pub(crate) fn open(path: &Path, name: &str) -> Result<Self, DataDirError> {
        for dir in [path.to_owned(), path.join("identity"), path.join("raft")] {
            // Ignore the error if the node already has an identity key, so that it can start on a disk that refuses writes.
            if let Err(error) = make_dir(&dir)
                && !path.join(NODE_KEY_FILE).exists()
            {
                return Err(DataDirError::io(&dir)(error));
            }
        }
        let lock_path = path.join("lock");
        let lock = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&lock_path)
            .or_else(|error| File::open(&lock_path).map_err(|_| error))
            .map_err(DataDirError::io(&lock_path))?;
        match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {}
            Err(rustix::io::Errno::WOULDBLOCK) => return Err(DataDirError::InUse { path: path.to_owned() }),
            Err(error) => return Err(DataDirError::io(&lock_path)(error.into())),
        }
        let dir = Self { path: path.to_owned(), _lock: lock };
        if !has_owner(path, name)? {
            let file = path.join(NAME_FILE);
            write_durably(&file, format!("{name}\n").as_bytes()).map_err(DataDirError::io(&file))?;
        }
        dir.bring_up(UPGRADES)?;
        Ok(dir)
    }

    /// Runs the pending migrations in order, and stores the new version after each one.
    fn bring_up(&self, upgrades: &[Upgrade]) -> Result<(), DataDirError> {
        let (path, known) = (self.path.join(VERSION_FILE), upgrades.len() + 1);
        let store = |version: usize| write_durably(&path, format!("{version}\n").as_bytes()).map_err(DataDirError::io(&path));
        let found = match version(&self.path, known)? {
            Some(found) => found,
            None => {
                // A failed write is harmless, because a missing file also means version 1.
                drop(store(1));
                1
            }
        };
        for (upgrade, version) in upgrades.iter().zip(2..).skip(found - 1) {
            tracing::info!(version, path = %self.path.display(), "upgrading the data directory");
            upgrade(&self.path).map_err(DataDirError::io(&self.path))?;
            store(version)?;
        }
        Ok(())
    }

    /// Where the identity key is kept.
    #[must_use]
    pub(crate) fn node_key_file(&self) -> PathBuf {
        self.path.join(NODE_KEY_FILE)
    }

    /// The directory itself.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Makes the node's eviction final. Otherwise, evicted voters that restart out of the fleet's reach could run as a second fleet.
    pub(crate) fn mark_evicted(&self) {
        let file = self.path.join(EVICTED_FILE);
        if !file.exists()
            && let Err(error) = write_durably(&file, b"")
        {
            tracing::warn!(
                file = %file.display(), %error, "failed to record the eviction: do not start this node again"
            );
        }
    }

    /// Whether the node had switched to the next mesh key, which has this fingerprint, before it stopped.
    pub(crate) fn is_next_key_in_use(&self, fingerprint: &str) -> bool {
        input::read(self.path.join(NEXT_KEY_IN_USE_FILE), input::SMALL).is_ok_and(|stored| stored == fingerprint.as_bytes())
    }

    /// Records the switch to the next mesh key; `None` once there is no next key.
    pub(crate) fn set_next_key_in_use(&self, fingerprint: Option<&str>) {
        let file = self.path.join(NEXT_KEY_IN_USE_FILE);
        let stored =
            fingerprint.map_or_else(|| remove_durably(&file), |fingerprint| write_durably(&file, fingerprint.as_bytes()));
        if let Err(error) = stored {
            tracing::warn!(
                file = %file.display(), %error, "failed to record which mesh key is in use"
            );
        }
    }

    /// Where the epoch counter is kept.
    #[must_use]
    pub(crate) fn epoch_file(&self) -> PathBuf {
        self.path.join(Epoch::FILE)
    }

    /// Where the last DERP map is kept.
    #[must_use]
    pub(crate) fn derp_map_file(&self) -> PathBuf {
        self.path.join("derpmap.json")
    }

    /// The directory of a Raft group's log and snapshots.
    #[must_use]
    pub(crate) fn raft_dir(&self, group: u32) -> PathBuf {
        raft_dir(&self.path, group)
    }
}

fn raft_dir(path: &Path, group: u32) -> PathBuf {
    path.join("raft").join(group.to_string())
}

/// Whether the node of the data directory at `path` has learned that it is evicted.
pub(crate) fn is_marked_evicted(path: &Path) -> bool {
    path.join(EVICTED_FILE).exists()
}

/// The Raft files of the data directory at `path`.
pub(crate) fn raft_storage(path: &Path) -> Storage {
    Storage::new(raft_dir(path, GROUP_ID), path.join(VOTER_FILE), path.join(CHECKPOINT_DIR))
}

/// Reads the version of a data directory, or `None` if it has no version file. A version above `known` is an error.
fn version(dir: &Path, known: usize) -> Result<Option<usize>, DataDirError> {
    let path = dir.join(VERSION_FILE);
    let found = match input::read_string(&path) {
        Ok(text) => text.trim().parse().ok().filter(|found| *found > 0),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(DataDirError::io(&path)(error)),
    };
    match found {
        Some(found) if found > known => Err(DataDirError::Newer { path: dir.to_owned(), found, known }),
        Some(found) => Ok(Some(found)),
        None => Err(DataDirError::NoVersion { path }),
    }
}

/// Whether a node has already used the directory. Fails if that node's name is not `name`.
fn has_owner(path: &Path, name: &str) -> Result<bool, DataDirError> {
    let file = path.join(NAME_FILE);
    match input::read_string(&file) {
        Ok(owner) if owner.trim_end() == name => Ok(true),
        Ok(owner) if owner.trim().is_empty() => {
            let empty = format!("the file is empty; if this is the data directory of `{name}`, write that name into it");
            Err(DataDirError::io(&file)(io::Error::new(io::ErrorKind::InvalidData, empty)))
        }
        Ok(owner) => {
            Err(DataDirError::OtherNode { path: path.to_owned(), owner: owner.trim_end().to_owned(), name: name.to_owned() })
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(DataDirError::io(&file)(error)),
    }
}

/// Whether the directory already belongs to the node called `name`. Returns false if no node has used it yet, and fails if it
/// belongs to another node or has an unsupported version. Changes nothing.
///
/// # Errors
/// As [`DataDir::open`].
pub(crate) fn belongs_to_node(path: &Path, name: &str) -> Result<bool, DataDirError> {
    let has_owner = has_owner(path, name)?;
    if has_owner {
        version(path, UPGRADES.len() + 1)?;
    }
    Ok(has_owner)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods, reason = "tests read their own files")]

    use std::fs;

    use super::*;
    use crate::api::start::check_data_dir;
    use crate::fleet::error::StartError;

    #[test]
    fn one_process_and_one_node_per_directory() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let path = dir.path().join("a1");
        let held = DataDir::open(&path, "a1").expect("fresh directory");
        let error = DataDir::open(&path, "a1").expect_err("in use").to_string();
        assert!(error.contains("a1") && error.contains("in use by another process"), "{error}");
        drop(held);
        let error = DataDir::open(&path, "b1").expect_err("another node's").to_string();
        assert!(error.contains("data directory of node `a1`"), "{error}");
        assert_eq!(check_data_dir(&path, "b1").expect_err("another node's").to_string(), error);
        check_data_dir(&path, "a1").expect("its own");
        check_data_dir(&dir.path().join("none"), "a1").expect("none yet");
        fs::write(path.join(Epoch::FILE), "nonsense").expect("damage");
        assert!(matches!(check_data_dir(&path, "a1"), Err(StartError::Epoch(_))));
        DataDir::open(&path, "a1").expect("free again");
    }

    #[test]
    fn a_directory_is_brought_up_version_by_version_and_a_newer_one_is_refused_by_name() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let read = |file: &str| fs::read_to_string(dir.path().join(file)).expect("a file");
        // Release 0.1.0 wrote no version.
        DataDir::open(dir.path(), "a1").expect("fresh directory");
        fs::remove_file(dir.path().join("version")).expect("there is one");
        let data = DataDir::open(dir.path(), "a1").expect("of the first version");
        assert_eq!(read("version"), "1\n");

        let upgrades: [Upgrade; 2] =
            [|dir| fs::write(dir.join("second"), "2"), |dir| fs::rename(dir.join("second"), dir.join("third"))];
        data.bring_up(&upgrades[..1]).expect("from 1 to 2");
        assert_eq!((read("version"), read("second")), ("2\n".to_owned(), "2".to_owned()));
        data.bring_up(&upgrades).expect("from 2 to 3, the first is not run again");
        data.bring_up(&upgrades).expect("nothing to do");
        assert_eq!((read("version"), read("third")), ("3\n".to_owned(), "2".to_owned()));
        drop(data);

        let error = DataDir::open(dir.path(), "a1").expect_err("a newer one").to_string();
        assert_eq!(check_data_dir(dir.path(), "a1").expect_err("a newer one").to_string(), error);
        assert!(error.contains("has version 3") && error.contains("install the release that used it last"), "{error}");
        fs::write(dir.path().join("version"), "nonsense").expect("damage");
        let error = DataDir::open(dir.path(), "a1").expect_err("damaged").to_string();
        assert!(error.contains("version is damaged"), "{error}");
    }
}
