//! Writes, removes and locks files, with errors that name them.

use std::path::Path;
use std::{fs, io};

use anyhow::Context;
use causeway_secret_file::atomic_file::{self, Mode};

/// Creates a directory, and its parents, that only its owner may enter.
///
/// # Errors
/// If the directory cannot be created. The error names it.
pub(crate) fn make_private_dir(path: &Path) -> anyhow::Result<()> {
    causeway_secret_file::create_private_dir(path).with_context(|| format!("failed to create the directory {}", path.display()))
}

/// Replaces a file atomically: readers see either the old or the new text, even if this process is killed.
///
/// # Errors
/// If the file cannot be written. The error names it.
pub fn write_atomically(path: &Path, text: &str, mode: u32) -> anyhow::Result<()> {
    atomic_file::replace(path, text.as_bytes(), Mode::Masked(mode)).with_context(|| format!("failed to write {}", path.display()))
}

/// Replaces a file that only its owner may read, and creates its directory if necessary. The error does not include the path.
pub(crate) fn write_private(path: &Path, content: &[u8]) -> io::Result<()> {
    causeway_secret_file::create_private_dir(atomic_file::parent(path))?;
    atomic_file::replace(path, content, Mode::Masked(0o600))
}

/// Removes a file, if it exists.
///
/// # Errors
/// If the file cannot be removed. The error names it.
pub(crate) fn remove_file(path: &Path) -> anyhow::Result<()> {
    check_removed(path, fs::remove_file(path))
}

/// Removes a directory and its contents, if it exists.
///
/// # Errors
/// If the directory cannot be removed. The error names it.
pub(crate) fn remove_dir(path: &Path) -> anyhow::Result<()> {
    check_removed(path, fs::remove_dir_all(path))
}

fn check_removed(path: &Path, removed: io::Result<()>) -> anyhow::Result<()> {
    match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("failed to remove {}", path.display()))
        }
        _ => Ok(()),
    }
}

/// The directory for small temporary files. Falls back to `/dev/shm`, the only writable place in a read-only container.
#[cfg(target_os = "linux")]
pub(crate) fn scratch_dir() -> std::path::PathBuf {
    let usual = std::env::temp_dir();
    if rustix::fs::access(&usual, rustix::fs::Access::WRITE_OK).is_ok() { usual } else { "/dev/shm".into() }
}

/// An exclusive lock on a file, held until dropped; the kernel frees it when the process dies.
#[derive(Debug)]
pub struct FileLock(#[expect(dead_code, reason = "held for its lock")] fs::File);

impl FileLock {
    /// Waits for the lock.
    ///
    /// # Errors
    /// If the file cannot be opened or locked. The error names it.
    pub fn wait(path: &Path) -> anyhow::Result<Self> {
        let file = Self::open(path)?;
        loop {
            match file.lock() {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                locked => return locked.map(|()| Self(file)).with_context(|| format!("failed to lock {}", path.display())),
            }
        }
    }

    /// Takes the lock without waiting.
    ///
    /// # Errors
    /// If another process holds the lock, or the file cannot be opened. The error names the file.
    pub(crate) fn try_now(path: &Path) -> anyhow::Result<Self> {
        let file = Self::open(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Self(file)),
            Err(fs::TryLockError::WouldBlock) => anyhow::bail!("{}: another process is running this fleet", path.display()),
            Err(error) => Err(anyhow::Error::new(error).context(format!("failed to lock {}", path.display()))),
        }
    }

    fn open(path: &Path) -> anyhow::Result<fs::File> {
        let mut options = fs::OpenOptions::new();
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        options.write(true).create(true).truncate(false).open(path).with_context(|| format!("failed to open {}", path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_is_exclusive_and_ends_with_its_holder() {
        let dir = tempfile::tempdir().expect("dir");
        let path = dir.path().join("lock");
        let held = FileLock::wait(&path).expect("first");
        let refused = FileLock::try_now(&path).expect_err("taken").to_string();
        assert!(refused.contains("another process"), "{refused}");
        drop(held);
        FileLock::try_now(&path).expect("free again");
    }
}
