//! The lock of a staging directory. A receiver holds it only while connected, so that one with a new code can take over.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use super::access::{self, Protection};
use super::layout::LOCK;

pub(super) struct Lock {
    pub(super) file: File,
    path: PathBuf,
    /// A random ID that is written to the lock file. If the file's content differs, another receiver has taken over.
    owner: [u8; 32],
}

impl Lock {
    /// Creates `dir` if needed, and locks it. Returns `None` if another receiver has the lock.
    pub(super) fn acquire(dir: &Path) -> io::Result<Option<Self>> {
        let path = dir.join(LOCK);
        causeway_secret_file::create_private_dir(dir)?;
        if dir.is_symlink() || path.symlink_metadata().is_ok_and(|found| !found.is_file()) {
            return Err(io::Error::other("its staging directory is or holds a link"));
        }
        if access::protection(dir, &dir.metadata()?) == Some(Protection::Sticky) {
            return Err(io::Error::other("its staging directory belongs to another user"));
        }
        let file = OpenOptions::new().write(true).create(true).truncate(false).open(&path)?;
        let mut lock = Self { file, path, owner: rand::random() };
        if !lock.try_lock() {
            return Ok(None);
        }
        if let Err(error) = lock.file.write_all(&lock.owner) {
            // Clean up, so that a full disk does not leave an empty staging directory behind.
            drop(fs::remove_file(&lock.path).and_then(|()| fs::remove_dir(dir)));
            return Err(error);
        }
        Ok(Some(lock))
    }

    /// Tries to lock the file. A file system without locks counts as success.
    fn try_lock(&self) -> bool {
        !matches!(self.file.try_lock(), Err(TryLockError::WouldBlock))
    }

    /// Unlocks. Returns whether the directory is still as this receiver left it.
    pub(super) fn release(&self) -> bool {
        drop(self.file.unlock());
        let mut owner = [0; 32];
        File::open(&self.path).and_then(|mut file| file.read_exact(&mut owner)).is_ok() && owner == self.owner
    }

    /// Locks again, unless another receiver has taken over.
    pub(super) fn reacquire(&self) -> bool {
        self.release() && self.try_lock()
    }
}
