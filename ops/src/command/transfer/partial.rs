//! A file that comes: beside its place until it is complete, so that nobody takes half of it for the whole, and it can go on later.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use causeway_proto::transfer::{Offer, file_name};
use sha2::{Digest, Sha256};
use tempfile::TempPath;
use tokio::sync::mpsc;

use super::Hash;
use crate::failure::Failure;
use crate::output::bytes;

/// Where files go.
pub(super) struct Place {
    pub(super) to: Option<PathBuf>,
    pub(super) overwrite: bool,
}

impl Place {
    /// The path of a file that is called `name` elsewhere.
    fn path(&self, name: &str) -> PathBuf {
        match &self.to {
            Some(dir) if dir.is_dir() => dir.join(file_name(name)),
            Some(path) => path.clone(),
            None => file_name(name).into(),
        }
    }

    /// Whether something stands there already.
    ///
    /// # Errors
    /// Says what to do then.
    pub(super) fn check(&self, path: &Path) -> Result<(), Failure> {
        if self.overwrite || path.symlink_metadata().is_err() {
            return Ok(());
        }
        let path = path.display();
        Err(Failure::Usage(format!("{path} already exists: choose another path with --to, or replace it with --overwrite")))
    }

    /// Goes on with what an earlier attempt with the same code (`tag`) has left, or begins.
    pub(super) fn open(&self, offer: &Offer, tag: &str) -> Result<Partial, Failure> {
        let path = self.path(&offer.name);
        self.check(&path)?;
        let unfinished = path.with_added_extension(format!("{tag}.part"));
        let wrong = |why: String| Failure::Failed(anyhow::anyhow!("{}: {why}", unfinished.display()));
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&unfinished);
        let file = file.map_err(|error| wrong(format!("{error}; choose another path with --to")))?;
        if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
            return Err(wrong("another `causeway receive` is writing this file".to_owned()));
        }
        let mut kept = file.metadata().map_err(|error| wrong(error.to_string()))?.len();
        if kept > offer.bytes {
            // Nothing of ours.
            file.set_len(0).map_err(|error| wrong(error.to_string()))?;
            kept = 0;
        }
        let missing = offer.bytes - kept;
        let free = rustix::fs::fstatvfs(&file).map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize));
        if free < missing {
            if kept == 0 {
                drop(std::fs::remove_file(&unfinished));
            }
            return Err(wrong(format!(
                "not enough disk space: {} needed, {} free; choose another path with --to",
                bytes(missing),
                bytes(free)
            )));
        }
        Ok(Partial { file, kept, bytes: offer.bytes, unfinished, path })
    }
}

/// One that comes.
pub(super) struct Partial {
    file: File,
    /// So much was there already.
    pub(super) kept: u64,
    /// Length of all of it.
    bytes: u64,
    unfinished: PathBuf,
    path: PathBuf,
}

impl Partial {
    /// Writes what comes until nothing comes any more; returns the hash over all of the file.
    pub(super) fn write(&self, mut chunks: mpsc::Receiver<Vec<u8>>) -> io::Result<Hash> {
        let (mut hash, mut file, mut len) = (Sha256::new(), &self.file, self.kept);
        io::copy(&mut file.take(self.kept), &mut hash)?;
        while let Some(chunk) = chunks.blocking_recv() {
            hash.update(&chunk);
            file.write_all(&chunk)?;
            len += chunk.len() as u64;
        }
        if len == self.bytes {
            file.sync_all()?;
        }
        Ok(hash.finalize().into())
    }

    /// Where it is while it is incomplete.
    pub(super) fn unfinished(&self) -> &Path {
        &self.unfinished
    }

    /// Puts it where it belongs, which is returned. Nothing takes its place if something has come there meanwhile.
    pub(super) fn complete(self, place: &Place) -> Result<PathBuf, Failure> {
        let moved = TempPath::try_from_path(&self.unfinished).and_then(|unfinished| {
            let moved = if place.overwrite { unfinished.persist(&self.path) } else { unfinished.persist_noclobber(&self.path) };
            moved.map_err(|failed| {
                // It stays.
                drop(failed.path.keep());
                failed.error
            })
        });
        match moved {
            Ok(()) => Ok(self.path),
            Err(error) => {
                place.check(&self.path)?;
                Err(Failure::Failed(anyhow::anyhow!(
                    "{}: {error}; the file is in {}",
                    self.path.display(),
                    self.unfinished.display()
                )))
            }
        }
    }

    /// Removes what is wrong.
    pub(super) fn discard(self) {
        drop(std::fs::remove_file(&self.unfinished));
    }
}
