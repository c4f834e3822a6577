//! Stores snapshots on disk. Each is written to a temporary file, synced and renamed. Only the newest one is used.

mod format;

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use causeway_secret_file::input;
use futures::{Stream, StreamExt};
use parking_lot::{Mutex, RwLock};
use tonic::Status;

use super::fleet_state::FleetState;
use super::types::SnapshotMeta;
use crate::base::durable::{make_dir, sync_dir, write_durably};
use crate::base::level::{LEVEL_FIRST, TooNew};
use crate::presence::{Table, TableSnapshot};

/// Maximum size of a received snapshot. 10^7 claims take half of it.
const SNAPSHOT_SIZE_MAX: u64 = 1 << 30;
const SUFFIX: &str = "snapshot";
const SUFFIX_TEMP: &str = "tmp";

/// Why a snapshot cannot be used. Names the file.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The file cannot be read or written.
    #[error("raft snapshot {path}: {source}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// A newer release wrote it.
    #[error("raft snapshot {path}: {source}")]
    TooNew {
        /// The file.
        path: PathBuf,
        /// The feature level that this release does not support.
        source: TooNew,
    },
    /// The content is not what was written.
    #[error("raft snapshot {path} is damaged ({what})")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// A description of the damage.
        what: String,
    },
}

/// A complete snapshot file. It is held open, so a reader can finish even after a newer snapshot has replaced it.
#[derive(Debug, Clone)]
pub(crate) struct SnapshotFile {
    file: Arc<File>,
    length: u64,
    path: PathBuf,
    /// The temporary file, until the snapshot is renamed into place.
    _temp: Option<Arc<TempFile>>,
}

/// A temporary snapshot file. It is deleted on drop, unless it has been renamed into place.
#[derive(Debug)]
struct TempFile(PathBuf);

impl Drop for TempFile {
    fn drop(&mut self) {
        // The error is ignored, because the file no longer exists if it was renamed into place.
        drop(fs::remove_file(&self.0));
    }
}

impl TempFile {
    fn create(&self) -> io::Result<File> {
        crate::base::platform::before_write()?;
        File::options().read(true).write(true).create(true).truncate(true).open(&self.0)
    }

    fn complete(self, file: File, length: u64) -> SnapshotFile {
        SnapshotFile { file: Arc::new(file), length, path: self.0.clone(), _temp: Some(Arc::new(self)) }
    }
}

impl SnapshotFile {
    /// The size of the file in bytes.
    pub(crate) const fn length(&self) -> u64 {
        self.length
    }

    /// Reads up to `bytes_max` bytes at offset `at`. The result is empty at the end of the file.
    ///
    /// # Errors
    /// Any I/O error.
    pub(crate) async fn piece(&self, at: u64, bytes_max: u64) -> io::Result<Bytes> {
        let file = Arc::clone(&self.file);
        crate::base::platform::blocking(move || {
            let mut piece = Vec::new();
            input::read_part(format::ReadFrom { file: &file, at }, bytes_max, &mut piece)?;
            Ok(piece.into())
        })
        .await?
    }

    fn read(&self) -> Result<SnapshotContent, SnapshotError> {
        format::read(&self.path, &self.file)
    }
}

/// What a snapshot holds.
#[derive(Debug)]
pub(crate) struct SnapshotContent {
    pub(crate) meta: SnapshotMeta,
    pub(crate) fleet: FleetState,
    pub(crate) table: Table,
}

/// The directory of a group's snapshots; it keeps the newest only. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct SnapshotStore {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    dir: PathBuf,
    incoming: AtomicU64,
    current: RwLock<Option<(SnapshotMeta, SnapshotFile)>>,
    /// Held while the current snapshot is replaced.
    replacing: Mutex<()>,
}

impl SnapshotStore {
    /// Creates the directory, deletes temporary files left by a crash, and verifies the current snapshot by reading it.
    ///
    /// # Errors
    /// [`SnapshotError`], naming the file.
    pub(crate) fn open(dir: PathBuf) -> Result<Self, SnapshotError> {
        let io_error = |source| SnapshotError::Io { path: dir.clone(), source };
        make_dir(&dir).map_err(io_error)?;
        for temp in files(&dir, SUFFIX_TEMP).map_err(io_error)? {
            fs::remove_file(&temp).map_err(io_error)?;
        }
        // File names sort by index. Several remain after a crash between the rename and the deletion of older ones.
        let newest = files(&dir, SUFFIX).map_err(io_error)?.into_iter().max();
        let current = newest.map(open_file).transpose()?;
        let inner = Inner { dir, incoming: AtomicU64::default(), current: RwLock::new(current), replacing: Mutex::default() };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Reads the current snapshot in `dir`, if there is one, without changing anything.
    pub(crate) fn check(dir: &Path) -> Result<(), SnapshotError> {
        match files(dir, SUFFIX).ok().and_then(|files| files.into_iter().max()).map(open_file) {
            // A running node has replaced the snapshot since the directory was listed.
            Some(Err(SnapshotError::Io { source, .. })) if source.kind() == io::ErrorKind::NotFound => Ok(()),
            opened => opened.transpose().map(drop),
        }
    }

    /// The content of the current snapshot in `dir`, if it is readable. Changes nothing.
    pub(super) fn read_newest(dir: &Path) -> Option<SnapshotContent> {
        read_file(&files(dir, SUFFIX).ok()?.into_iter().max()?).ok()
    }

    fn temp(&self) -> TempFile {
        let number = self.inner.incoming.fetch_add(1, Ordering::Relaxed);
        TempFile(self.inner.dir.join(format!("{number}.{SUFFIX_TEMP}")))
    }

    fn place(&self, meta: &SnapshotMeta) -> PathBuf {
        let index = meta.last_log_id.as_ref().map_or(0, |id| id.index);
        let term = meta.last_log_id.as_ref().map_or(0, |id| id.leader_id.term);
        self.inner.dir.join(format!("{index:020}-{term:020}.{SUFFIX}"))
    }

    /// Writes a snapshot and returns the current one, which differs if a newer one was installed meanwhile. Blocks on the disk.
    ///
    /// # Errors
    /// Any I/O error. The previous snapshot then stays current.
    pub(crate) fn write(
        &self,
        meta: &SnapshotMeta,
        fleet: &FleetState,
        table: &TableSnapshot,
    ) -> io::Result<(SnapshotMeta, SnapshotFile)> {
        let temp = self.temp();
        let file = format::write(temp.create()?, meta, fleet, table)?;
        let length = file.metadata()?.len();
        self.adopt(meta, &temp.complete(file, length))
    }

    /// Makes a synced file the current snapshot and deletes older ones. A file that is older than the current snapshot is
    /// ignored, because the log after it may have been purged. Returns the current snapshot.
    fn adopt(&self, meta: &SnapshotMeta, snapshot: &SnapshotFile) -> io::Result<(SnapshotMeta, SnapshotFile)> {
        let _one_at_a_time = self.inner.replacing.lock();
        if let Some(current) = self.current().filter(|(current, _)| current.last_log_id > meta.last_log_id) {
            return Ok(current);
        }
        let path = self.place(meta);
        if snapshot.path != path {
            fs::rename(&snapshot.path, &path)?;
            sync_dir(&self.inner.dir)?;
        }
        let current = (meta.clone(), SnapshotFile { path: path.clone(), _temp: None, ..snapshot.clone() });
        *self.inner.current.write() = Some(current.clone());
        for older in files(&self.inner.dir, SUFFIX)?.into_iter().filter(|other| *other != path) {
            if let Err(error) = fs::remove_file(&older) {
                // The old file only wastes space: the next start also picks the newest one.
                tracing::warn!(path = %older.display(), %error, "failed to delete an outdated Raft snapshot");
            }
        }
        Ok(current)
    }

    /// Reads a snapshot and makes it the current one. Blocks on the disk.
    ///
    /// # Errors
    /// An I/O error, of kind `InvalidData` if the file is not what `meta` says.
    pub(crate) fn install(&self, meta: &SnapshotMeta, snapshot: &SnapshotFile) -> io::Result<SnapshotContent> {
        let content = snapshot.read().map_err(io::Error::other)?;
        if content.meta != *meta {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the snapshot's header and its announcement differ"));
        }
        self.adopt(meta, snapshot)?;
        Ok(content)
    }

    /// The current snapshot, if there is one.
    pub(crate) fn current(&self) -> Option<(SnapshotMeta, SnapshotFile)> {
        self.inner.current.read().clone()
    }

    /// Bytes of the current snapshot, 0 if there is none.
    pub(crate) fn size(&self) -> u64 {
        self.inner.current.read().as_ref().map_or(0, |(_, snapshot)| snapshot.length())
    }

    /// Whether the current snapshot is marked so that releases which do not support `level` refuse it.
    pub(crate) fn is_marked_for(&self, level: u32) -> bool {
        level == LEVEL_FIRST || self.current().is_some_and(|(_, snapshot)| format::is_marked_for(&snapshot.file, level))
    }

    /// Stores a snapshot that comes in pieces.
    ///
    /// # Errors
    /// The sender's status, or `INVALID_ARGUMENT`/`INTERNAL`.
    pub(crate) async fn receive(
        &self,
        length: u64,
        pieces: impl Stream<Item = Result<Bytes, Status>>,
    ) -> Result<SnapshotFile, Status> {
        if length > SNAPSHOT_SIZE_MAX {
            return Err(Status::invalid_argument(format!("a snapshot of {length} bytes is too large")));
        }
        let disk = |error: io::Error| Status::internal(format!("cannot store the snapshot: {error}"));
        let temp = self.temp();
        let mut file = temp.create().map_err(disk)?;
        let mut pieces = std::pin::pin!(pieces);
        let mut total = 0;
        while let Some(piece) = pieces.next().await {
            let piece = piece?;
            total += piece.len() as u64;
            if total > length {
                return Err(Status::invalid_argument("the snapshot is longer than announced"));
            }
            file =
                crate::base::platform::blocking(move || file.write_all(&piece).map(|()| file)).await.flatten().map_err(disk)?;
        }
        if total != length {
            return Err(Status::invalid_argument("the snapshot is shorter than announced"));
        }
        let file = crate::base::platform::blocking(move || file.sync_all().map(|()| file)).await.flatten().map_err(disk)?;
        // Verify the whole file, so that openraft never sees an incomplete snapshot.
        let received = temp.complete(file, length);
        let check = received.clone();
        let checked = crate::base::platform::blocking(move || check.read()).await;
        match checked {
            Ok(Ok(_)) => Ok(received),
            Ok(Err(error)) => Err(Status::invalid_argument(error.to_string())),
            Err(error) => Err(Status::internal(error.to_string())),
        }
    }
}

/// Reads the snapshot at `path`.
pub(super) fn read_file(path: &Path) -> Result<SnapshotContent, SnapshotError> {
    format::read(path, &File::open(path).map_err(|source| SnapshotError::Io { path: path.to_owned(), source })?)
}

/// Atomically replaces `path` with a snapshot that has no claims.
pub(super) fn write_file(path: &Path, meta: &SnapshotMeta, fleet: &FleetState) -> io::Result<()> {
    let mut bytes = Vec::new();
    format::encode(&mut bytes, meta, fleet, &Table::default().snapshot())?;
    write_durably(path, &bytes)
}

fn open_file(path: PathBuf) -> Result<(SnapshotMeta, SnapshotFile), SnapshotError> {
    let io_error = |source| SnapshotError::Io { path: path.clone(), source };
    let file = File::open(&path).map_err(io_error)?;
    let length = file.metadata().map_err(io_error)?.len();
    let snapshot = SnapshotFile { file: Arc::new(file), length, path, _temp: None };
    Ok((snapshot.read()?.meta, snapshot))
}

fn files(dir: &Path, suffix: &str) -> io::Result<Vec<PathBuf>> {
    let paths = fs::read_dir(dir)?.map(|entry| Ok(entry?.path()));
    paths
        .filter(|path| path.as_ref().map_or(true, |path| path.extension().is_some_and(|extension| extension == suffix)))
        .collect()
}

#[cfg(test)]
mod tests;
