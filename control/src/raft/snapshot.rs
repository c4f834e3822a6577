//! Snapshots on disk: one file, written aside, synced and renamed. The newest one stands.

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

/// Largest snapshot that is received: 10^7 claims are half of it.
const SNAPSHOT_SIZE_MAX: u64 = 1 << 30;
const SUFFIX: &str = "snapshot";
const SUFFIX_ASIDE: &str = "tmp";

/// Why a snapshot cannot be used. Names the file.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The file cannot be read or written.
    #[error("raft snapshot {path}: {source}")]
    Io {
        /// The file.
        path: PathBuf,
        /// What went wrong.
        source: io::Error,
    },
    /// A newer release wrote it.
    #[error("raft snapshot {path}: {source}")]
    TooNew {
        /// The file.
        path: PathBuf,
        /// What to do.
        source: TooNew,
    },
    /// The content is not what was written.
    #[error("raft snapshot {path} is damaged ({what})")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What was found.
        what: String,
    },
}

/// A complete snapshot in a file. It is held open: whoever has it can read it to its end, although a newer one has taken its place.
#[derive(Debug, Clone)]
pub(crate) struct SnapshotFile {
    file: Arc<File>,
    length: u64,
    path: PathBuf,
    /// Of one that is not in its place yet.
    _aside: Option<Arc<Aside>>,
}

/// A file on its way to become a snapshot; it is deleted with the last handle unless it has become one.
#[derive(Debug)]
struct Aside(PathBuf);

impl Drop for Aside {
    fn drop(&mut self) {
        // Already gone once it was renamed.
        drop(fs::remove_file(&self.0));
    }
}

impl Aside {
    fn create(&self) -> io::Result<File> {
        crate::base::platform::before_write()?;
        File::options().read(true).write(true).create(true).truncate(true).open(&self.0)
    }

    fn complete(self, file: File, length: u64) -> SnapshotFile {
        SnapshotFile { file: Arc::new(file), length, path: self.0.clone(), _aside: Some(Arc::new(self)) }
    }
}

impl SnapshotFile {
    /// Bytes of the file.
    pub(crate) const fn length(&self) -> u64 {
        self.length
    }

    /// Up to `bytes_max` bytes from `at` on; none at the end.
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
    /// Held while a file takes the place of the current one.
    replacing: Mutex<()>,
}

impl SnapshotStore {
    /// Makes the directory, clears away what a crash left half written, and reads the current snapshot once.
    ///
    /// # Errors
    /// [`SnapshotError`], naming the file.
    pub(crate) fn open(dir: PathBuf) -> Result<Self, SnapshotError> {
        let io_error = |source| SnapshotError::Io { path: dir.clone(), source };
        make_dir(&dir).map_err(io_error)?;
        for aside in files(&dir, SUFFIX_ASIDE).map_err(io_error)? {
            fs::remove_file(&aside).map_err(io_error)?;
        }
        // Names sort by index. More than one is left if a crash came between the rename and the clearing.
        let newest = files(&dir, SUFFIX).map_err(io_error)?.into_iter().max();
        let current = newest.map(open_file).transpose()?;
        let inner = Inner { dir, incoming: AtomicU64::default(), current: RwLock::new(current), replacing: Mutex::default() };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Reads the current snapshot in `dir`, if there is one, without changing anything.
    pub(crate) fn check(dir: &Path) -> Result<(), SnapshotError> {
        match files(dir, SUFFIX).ok().and_then(|files| files.into_iter().max()).map(open_file) {
            // A running node has replaced it meanwhile.
            Some(Err(SnapshotError::Io { source, .. })) if source.kind() == io::ErrorKind::NotFound => Ok(()),
            opened => opened.transpose().map(drop),
        }
    }

    /// The content of the current snapshot in `dir`, if it is readable. Changes nothing.
    pub(super) fn read_newest(dir: &Path) -> Option<SnapshotContent> {
        read_file(&files(dir, SUFFIX).ok()?.into_iter().max()?).ok()
    }

    fn aside(&self) -> Aside {
        let number = self.inner.incoming.fetch_add(1, Ordering::Relaxed);
        Aside(self.inner.dir.join(format!("{number}.{SUFFIX_ASIDE}")))
    }

    fn place(&self, meta: &SnapshotMeta) -> PathBuf {
        let index = meta.last_log_id.as_ref().map_or(0, |id| id.index);
        let term = meta.last_log_id.as_ref().map_or(0, |id| id.leader_id.term);
        self.inner.dir.join(format!("{index:020}-{term:020}.{SUFFIX}"))
    }

    /// Writes a snapshot. Returns the one that is current then, which is another if a newer one was installed meanwhile. Blocks on the
    /// disk.
    ///
    /// # Errors
    /// Any I/O error; the older snapshot stands then.
    pub(crate) fn write(
        &self,
        meta: &SnapshotMeta,
        fleet: &FleetState,
        table: &TableSnapshot,
    ) -> io::Result<(SnapshotMeta, SnapshotFile)> {
        let aside = self.aside();
        let file = format::write(aside.create()?, meta, fleet, table)?;
        let length = file.metadata()?.len();
        self.adopt(meta, &aside.complete(file, length))
    }

    /// Makes a synced file the current snapshot and drops older ones, unless it is older itself: the log behind it may be gone. Returns
    /// the current one.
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
        let current = (meta.clone(), SnapshotFile { path: path.clone(), _aside: None, ..snapshot.clone() });
        *self.inner.current.write() = Some(current.clone());
        for older in files(&self.inner.dir, SUFFIX)?.into_iter().filter(|other| *other != path) {
            if let Err(error) = fs::remove_file(&older) {
                // It takes room and does no harm: the newest counts at the next start, too.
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

    /// Whether releases that do not know `level` notice that by the current snapshot.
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
        let aside = self.aside();
        let mut file = aside.create().map_err(disk)?;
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
        // Reads all of it once, so that openraft is only ever given a whole one.
        let received = aside.complete(file, length);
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
    let snapshot = SnapshotFile { file: Arc::new(file), length, path, _aside: None };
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
