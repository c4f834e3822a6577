//! Received files wait in a private directory beside their target until all of them are complete, so that a part is never taken for
//! the whole, and a later process can resume.

use std::collections::HashMap;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use causeway_proto::transfer::manifest::{Content, Entry, Manifest};
use causeway_secret_file::atomic_file;
use sha2::Sha256;

use super::{Hash, file_failure};
use crate::failure::Failure;
use crate::output::bytes;
use crate::platform;

/// Follows the name of the first target.
pub(super) const SUFFIX: &str = ".causeway-part";

/// Up to this many files are synced one by one. For more, Linux syncs their file system once.
const SYNCED_SINGLY_MAX: usize = 8;

pub(super) struct Staging {
    dir: PathBuf,
    /// Locked while in use; holds the hash of the manifest.
    lock: File,
    manifest: Manifest,
    /// The final path of each root.
    targets: Vec<PathBuf>,
    /// The index of the first entry that is not complete.
    next: usize,
    /// That entry's file, and how many bytes it still lacks.
    open: Option<(File, u64)>,
}

impl Staging {
    /// Opens the staging directory, and empties it unless it holds the manifest with the hash `id`.
    pub(super) fn open(manifest: Manifest, targets: Vec<PathBuf>, id: &Hash) -> Result<Self, Failure> {
        let mut dir = targets.first().cloned().unwrap_or_default().into_os_string();
        dir.push(SUFFIX);
        let dir = PathBuf::from(dir);
        let failed = |error| file_failure(&dir, format!("{error}; choose another path with --to"));
        atomic_file::parent(&dir).metadata().and_then(|_| platform::create_private_dir(&dir)).map_err(failed)?;
        if dir.is_symlink() {
            return Err(file_failure(&dir, "is a symbolic link: remove it"));
        }
        let mut lock =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).open(dir.join("lock")).map_err(failed)?;
        if matches!(lock.try_lock(), Err(TryLockError::WouldBlock)) {
            return Err(file_failure(&dir, "another `causeway receive` is writing this file"));
        }
        let mut kept_id = Hash::default();
        let is_same = lock.read_exact(&mut kept_id).is_ok() && kept_id == *id;
        let mut staging = Self { dir: dir.clone(), lock, manifest, targets, next: 0, open: None };
        if !is_same {
            staging.clear()?;
            staging.lock.rewind().and_then(|()| staging.lock.write_all(id)).map_err(failed)?;
        }
        Ok(staging)
    }

    fn path(&self, entry: &Entry) -> PathBuf {
        self.dir.join("data").join(&entry.path)
    }

    /// Removes everything that has arrived.
    pub(super) fn clear(&mut self) -> Result<(), Failure> {
        (self.next, self.open) = (0, None);
        let data = self.dir.join("data");
        ignore(io::ErrorKind::NotFound, fs::remove_dir_all(&data))
            .and_then(|()| fs::create_dir(&data))
            .map_err(|error| file_failure(&data, error))
    }

    /// Adds the content that an earlier process has left to `len` and `hash`, and continues after it.
    pub(super) fn read_kept(&mut self, len: &mut u64, hash: &mut Sha256) -> Result<(), Failure> {
        if self.try_read_kept(len, hash).is_ok() {
            return Ok(());
        }
        (*len, *hash) = Default::default();
        self.clear()
    }

    fn try_read_kept(&mut self, len: &mut u64, hash: &mut Sha256) -> io::Result<()> {
        self.dir.join("data").metadata()?;
        while let Some(entry) = self.manifest.entries().get(self.next) {
            let path = self.path(entry);
            match entry.content {
                Content::Link(_) => ignore(io::ErrorKind::NotFound, fs::remove_file(path))?,
                _ if path.symlink_metadata().is_err() => break,
                Content::Directory => {}
                Content::File(expected) => {
                    let mut file = File::open(&path)?;
                    let kept = io::copy(&mut file, hash)?;
                    *len += kept;
                    match expected.checked_sub(kept).ok_or(io::ErrorKind::InvalidData)? {
                        0 => self.finish(&file, entry)?,
                        missing => {
                            self.open = Some((OpenOptions::new().append(true).open(path)?, missing));
                            break;
                        }
                    }
                }
            }
            self.next += 1;
        }
        Ok(())
    }

    /// Fails if `missing` bytes do not fit. The staging directory is then removed if it `is_empty`.
    pub(super) fn check_space(&self, missing: u64, is_empty: bool) -> Result<(), Failure> {
        let Some(free) = platform::free_space(&self.dir).filter(|free| *free < missing) else { return Ok(()) };
        if is_empty {
            drop(fs::remove_dir_all(&self.dir));
        }
        let (needed, free) = (bytes(missing), bytes(free));
        Err(file_failure(
            &self.dir,
            format!("not enough disk space: {needed} needed, {free} free; choose another path with --to"),
        ))
    }

    /// Appends content, which may span several files.
    pub(super) fn write(&mut self, mut content: &[u8]) -> Result<(), Failure> {
        while !content.is_empty() {
            self.write_some(&mut content).map_err(|error| self.failure(&error))?;
        }
        Ok(())
    }

    fn write_some(&mut self, content: &mut &[u8]) -> io::Result<()> {
        self.advance()?;
        let (file, missing) = self.open.as_mut().ok_or(io::ErrorKind::FileTooLarge)?;
        let (part, rest) = content.split_at(content.len().min(usize::try_from(*missing).unwrap_or(usize::MAX)));
        file.write_all(part)?;
        *missing -= part.len() as u64;
        *content = rest;
        Ok(())
    }

    /// Creates entries until a file is open that lacks content, or none is left.
    fn advance(&mut self) -> io::Result<()> {
        while let Some(entry) = self.manifest.entries().get(self.next) {
            match (&self.open, &entry.content) {
                (Some((_, 1..)), _) => break,
                (Some((file, 0)), _) => self.finish(file, entry)?,
                (None, Content::File(len)) => {
                    self.open = Some((create(&self.path(entry))?, *len));
                    continue;
                }
                (None, Content::Directory) => ignore(io::ErrorKind::AlreadyExists, fs::create_dir(self.path(entry)))?,
                // Links are created last, so that nothing is ever written through one.
                (None, Content::Link(_)) => {}
            }
            (self.next, self.open) = (self.next + 1, None);
        }
        Ok(())
    }

    fn finish(&self, file: &File, entry: &Entry) -> io::Result<()> {
        set_attributes(file, entry)?;
        if self.syncs_once() { Ok(()) } else { file.sync_all() }
    }

    fn syncs_once(&self) -> bool {
        cfg!(target_os = "linux") && self.manifest.entries().len() > SYNCED_SINGLY_MAX
    }

    fn failure(&self, error: &io::Error) -> Failure {
        file_failure(&self.manifest.entries().get(self.next).map_or_else(|| self.dir.clone(), |entry| self.path(entry)), error)
    }

    /// Makes everything durable, and moves it to its targets.
    pub(super) fn commit(mut self, overwrite: bool) -> Result<(), Failure> {
        self.complete().map_err(|error| self.failure(&error))?;
        let roots: HashMap<&str, &PathBuf> = self.manifest.roots().map(|root| root.path.as_str()).zip(&self.targets).collect();
        let target_of = |entry: &Entry| match entry.path.split_once('/') {
            Some((root, rest)) => roots[root].join(rest),
            None => roots[entry.path.as_str()].clone(),
        };
        for entry in self.manifest.entries() {
            let (staged, target) = (self.path(entry), target_of(entry));
            // Otherwise it has moved with its directory.
            if staged.symlink_metadata().is_ok() {
                check_free(&target, overwrite)?;
                let kept = |error| file_failure(&target, format!("{error}; the received copy is in {}", staged.display()));
                place(entry, &staged, &target).map_err(kept)?;
            }
        }
        // Last, and children first: a directory may be read-only, and each change in it sets its time.
        for entry in self.manifest.entries().iter().rev().filter(|entry| entry.content == Content::Directory) {
            let target = target_of(entry);
            let set = platform::open_dir(&target).and_then(|dir| dir.map_or(Ok(()), |dir| set_attributes(&dir, entry)));
            set.map_err(|error| file_failure(&target, error))?;
        }
        let parent = atomic_file::parent(&self.dir).to_owned();
        let synced = self.sync_many().and_then(|()| atomic_file::sync_dir(&parent));
        self.discard();
        synced.map_err(|error| file_failure(&parent, error))
    }

    fn complete(&mut self) -> io::Result<()> {
        // A stream ends before the length that its entry has.
        self.advance()?;
        if let Some((_, missing)) = &mut self.open {
            *missing = 0;
        }
        self.advance()?;
        for entry in self.manifest.entries() {
            if let Content::Link(target) = &entry.content {
                platform::symlink(target, self.path(entry))?;
            }
        }
        self.sync_many()
    }

    fn sync_many(&self) -> io::Result<()> {
        #[cfg(target_os = "linux")]
        if self.syncs_once() {
            rustix::fs::syncfs(&self.lock)?;
        }
        Ok(())
    }

    /// Removes the staging directory.
    pub(super) fn discard(self) {
        // Windows does not remove open files.
        drop((self.open, self.lock));
        drop(fs::remove_dir_all(&self.dir));
    }
}

/// Moves `staged` to `target`. A directory that exists there stays, and its entries are then moved one by one.
fn place(entry: &Entry, staged: &Path, target: &Path) -> io::Result<()> {
    match (&entry.content, target.symlink_metadata()) {
        (Content::Directory, Ok(existing)) if existing.is_dir() => return Ok(()),
        // Also a symbolic link, which must not be followed.
        (Content::Directory, Ok(_)) => fs::remove_file(target)?,
        // A private file stays private if the sender has no mode for it.
        (Content::File(_), Ok(existing)) if existing.is_file() && entry.mode.is_none() => {
            fs::set_permissions(staged, existing.permissions())?;
        }
        _ => {}
    }
    fs::rename(staged, target)
}

/// Replaces what a crash may have left, which can be read-only.
fn create(path: &Path) -> io::Result<File> {
    match File::create_new(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => fs::remove_file(path).and_then(|()| File::create_new(path)),
        created => created,
    }
}

fn set_attributes(file: &File, entry: &Entry) -> io::Result<()> {
    let time = |ns: i64| {
        let span = Duration::from_nanos(ns.unsigned_abs());
        if ns < 0 { UNIX_EPOCH.checked_sub(span) } else { UNIX_EPOCH.checked_add(span) }
    };
    let set = || {
        entry.modified_ns.and_then(time).map_or(Ok(()), |time| file.set_modified(time))?;
        entry.mode.and_then(platform::permissions).map_or(Ok(()), |permissions| file.set_permissions(permissions))
    };
    // FAT and some network file systems have no modes.
    ignore(io::ErrorKind::PermissionDenied, ignore(io::ErrorKind::Unsupported, set()))
}

fn ignore(kind: io::ErrorKind, result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == kind { Ok(()) } else { Err(error) })
}

/// Fails if something is at `path` that may not be replaced.
pub(super) fn check_free(path: &Path, overwrite: bool) -> Result<(), Failure> {
    let advice = match path.symlink_metadata() {
        Err(_) => return Ok(()),
        Ok(found) if !(found.is_file() || found.is_dir() || found.is_symlink()) => {
            " as a special file: choose another path with --to"
        }
        Ok(_) if overwrite => return Ok(()),
        Ok(_) => ": choose another path with --to, or replace it with --overwrite",
    };
    Err(Failure::Usage(format!("{} already exists{advice}", path.display())))
}
