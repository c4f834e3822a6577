//! Allows one manager per Headscale.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use causeway_secret_file::atomic_file;
use rustix::fs::{Mode, OFlags};

const NAME: &str = ".causeway-manager.lock";

/// A file beside the manager's copy of the map. Only its owner can open it, so no other user can hold the lock.
pub(super) struct Lock {
    path: PathBuf,
    _file: File,
}

impl Lock {
    pub(super) fn take(copy: &Path) -> anyhow::Result<Self> {
        let path = copy.with_file_name(NAME);
        let flags = OFlags::RDONLY | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        let opened = rustix::fs::open(&path, flags, Mode::RUSR | Mode::WUSR);
        let file = File::from(opened.with_context(|| format!("failed to create {}", path.display()))?);
        // The previous holder may have removed this file after it was opened here.
        let is_held = file.try_lock().is_ok() && file.metadata()?.nlink() > 0;
        anyhow::ensure!(is_held, "another `causeway link` manages {}: stop it first", atomic_file::parent(copy).display());
        Ok(Self { path, _file: file })
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        drop(std::fs::remove_file(&self.path));
    }
}
