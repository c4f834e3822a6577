//! Signals to a starting node what this command is doing, by locking a file in its data directory.

use std::fs::File;
use std::path::PathBuf;

use anyhow::Context;
use causeway_secret_file::atomic_file::{self, Mode};

use crate::install::setup::installation::Installation;

/// A locked file that the node can see. The signal lasts until this value is dropped or the command exits.
pub(super) struct Signal {
    path: PathBuf,
    _lock: File,
}

impl Signal {
    pub(super) fn raise(installation: &Installation, file_name: &str) -> anyhow::Result<Self> {
        let path = installation.data_dir.join(file_name);
        let create = || {
            // Keep the handle from the file's creation. The node could redirect the path before it was opened again.
            let file = atomic_file::replace_with(&path, Mode::Exact(0o644), |file| file.try_clone())?;
            file.lock().map(|()| file)
        };
        Ok(Self { _lock: create().with_context(|| path.display().to_string())?, path })
    }
}

impl Drop for Signal {
    fn drop(&mut self) {
        // A failed removal is harmless, because the file has no effect without its lock.
        drop(std::fs::remove_file(&self.path));
    }
}
