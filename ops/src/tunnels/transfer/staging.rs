//! Stages received files in a private directory near their target until all are complete, so that a partial transfer is never
//! mistaken for a complete one, and a later process can resume it.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use causeway_client::session::CLOSE_TIMEOUT;
use causeway_proto::transfer::manifest::{Content, Entry, Manifest};
use causeway_secret_file::atomic_file;
use tokio::time::sleep;

use super::hash::{Hash, Hasher};
use super::layout::{self, DATA, PLACING, root_name};
use super::location::Location;
use super::lock::Lock;
use super::meter::note;
use super::notice::{Notice, Notices};
use super::obstacle::{Cause, Obstacle};
use super::placement::{directories, finish_directory, ignore, place_all, set_attributes};
use super::plan::{Plan, Slot, Target, step};
use super::progress::Progress;
use super::salvage::{Earlier, copy_placed};
use super::symlinks::OutsideLinks;
use super::wire::{Stopped, Wire};
use super::{CHUNK_LEN, file_failure, quic, shown};
use crate::base::failure::Failure;
use crate::base::output::bytes;
use crate::base::platform;

/// Up to this many files are synced one by one. For more, Linux syncs their file system once.
const SYNCED_SINGLY_MAX: usize = 8;

/// How long to wait for another receiver's lock. A receiver whose sender has died releases it within this time.
const LOCK_TIMEOUT: Duration = quic::IDLE_TIMEOUT.saturating_add(CLOSE_TIMEOUT);
const LOCK_INTERVAL: Duration = Duration::from_millis(200);

const TAMPERED: &str = "another program has removed or truncated it: run the same command to get it again";

/// Where the user wants a transfer.
pub(super) struct Request<'a> {
    pub(super) target: Target,
    /// The value of `--to`.
    pub(super) to: Option<&'a Path>,
    pub(super) overwrite: bool,
    pub(super) outside_links: OutsideLinks,
}

pub(super) struct Staging {
    dir: PathBuf,
    /// The data directory inside `dir`.
    data: PathBuf,
    pub(super) lock: Lock,
    manifest: Manifest,
    slots: Vec<Slot>,
    target: Target,
    overwrite: bool,
    outside_links: OutsideLinks,
    pub(super) notices: Notices,
    /// The index of the first entry that is not complete, and how many of its bytes have arrived.
    next: usize,
    written: u64,
    open: Option<File>,
}

impl Staging {
    /// Opens and locks the staging directory. Fails if the entries, which total `offered` bytes, cannot be placed at their
    /// targets.
    pub(super) fn open(
        manifest: Manifest,
        offered: u64,
        request: Request<'_>,
        wire: &Wire,
        progress: &Progress,
    ) -> Result<Self, Stopped> {
        let Request { target, to, overwrite, outside_links } = request;
        check_roots(&manifest, &target, overwrite)?;
        let name = manifest.roots().next().map(|root| root_name(&root.path)).unwrap_or_default();
        let first = target.of(Path::new(&name));
        let location = Location::choose(&manifest, &first, to);
        let deadline = Instant::now() + LOCK_TIMEOUT;
        progress.set_activity("waiting for another `causeway receive` that is writing the same file");
        let (dir, lock) = loop {
            match location.lock().map_err(Obstacle::refusal)? {
                Some(locked) => break locked,
                None if Instant::now() < deadline => wire.wait_for(async { sleep(LOCK_INTERVAL).await })?,
                None => return Err(file_failure(&first, "another `causeway receive` is writing this file").into()),
            }
        };
        progress.set_activity("preparing the destination");
        let data = dir.join(DATA);
        let earlier = location.earlier.iter().find_map(|dir| Earlier::open(dir, &name)).and_then(|earlier| earlier.rename(&data));
        let is_new = !data.exists();
        let mut staging = Self {
            dir,
            data,
            lock,
            manifest,
            slots: Vec::new(),
            target,
            overwrite,
            outside_links,
            notices: Notices::new(),
            next: 0,
            written: 0,
            open: None,
        };
        if let Err(failure) = staging.prepare(offered) {
            if is_new {
                staging.discard();
            }
            return Err(failure.into());
        }
        staging.salvage(earlier)?;
        Ok(staging)
    }

    fn prepare(&mut self, offered: u64) -> Result<(), Failure> {
        self.rewind()?;
        self.check_plan().map_err(Obstacle::refusal)?;
        self.check_space(offered)
    }

    fn salvage(&mut self, earlier: Option<Earlier>) -> Result<(), Failure> {
        if let Some(earlier) = earlier {
            earlier.copy(&self.plan()).map_err(|error| self.unwritable(error))?;
            self.rewind()?;
        }
        if self.dir.join(PLACING).exists() {
            copy_placed(&self.plan()).map_err(|error| self.unwritable(error))?;
            self.rewind()?;
        }
        Ok(())
    }

    fn unwritable(&self, error: io::Error) -> Failure {
        Cause::Unwritable(error).at(atomic_file::parent(&self.dir)).refusal()
    }

    /// Starts again at the first entry. What has arrived stays, until it is overwritten.
    pub(super) fn rewind(&mut self) -> Result<(), Failure> {
        (self.next, self.written, self.open, self.notices) = (0, 0, None, Notices::new());
        let confined_to = (self.outside_links != OutsideLinks::Create).then_some(&self.target);
        self.slots = layout::prepare(&self.data, &self.manifest, confined_to, &mut self.notices)
            .map_err(|error| self.unwritable(error))?;
        let is_named_by_user = |entry: &Entry| matches!(self.target, Target::Path(_)) && !entry.path.contains('/');
        let renamed: Vec<_> = self
            .plan()
            .entries()
            .filter(|(_, entry, _)| !is_named_by_user(entry))
            .filter_map(|(_, entry, path)| layout::renamed(entry, path))
            .collect();
        self.notices.extend(renamed);
        Ok(())
    }

    fn plan(&self) -> Plan<'_> {
        Plan { data: &self.data, manifest: &self.manifest, slots: &self.slots, target: &self.target, overwrite: self.overwrite }
    }

    /// The final path of each root.
    pub(super) fn targets(&self) -> Vec<PathBuf> {
        self.plan().entries().filter(|(_, entry, _)| !entry.path.contains('/')).map(|(_, _, path)| self.target.of(path)).collect()
    }

    /// Returns the last obstacle, and prints the others.
    fn check_plan(&self) -> Result<(), Obstacle> {
        let mut obstacles = self.plan().obstacles();
        let Some(last) = obstacles.pop() else { return Ok(()) };
        for obstacle in obstacles {
            note(&obstacle.to_string());
        }
        Err(last)
    }

    fn check_space(&self, offered: u64) -> Result<(), Failure> {
        let Some((free, block_len)) = platform::free_space(&self.dir) else { return Ok(()) };
        let mut missing = offered.saturating_sub(self.slots.iter().map(|slot| slot.kept).sum());
        if missing > 0 {
            // Round each new file up to a whole number of file system blocks.
            let slack = |len: u64| len.checked_next_multiple_of(block_len).map_or(0, |filled| filled - len);
            let new_files = self.manifest.entries().iter().zip(&self.slots).filter(|(_, slot)| slot.kept == 0);
            missing = missing.saturating_add(new_files.map(|(entry, _)| slack(entry.bytes())).sum());
        }
        if free >= missing {
            return Ok(());
        }
        let why = format!("not enough disk space: {} needed, {} free", bytes(missing), bytes(free));
        Err(self.unwritable(io::Error::new(io::ErrorKind::StorageFull, why)))
    }

    /// Continues after what an earlier attempt has left in the next file. Adds that to `hash`, and returns its length.
    pub(super) fn keep(&mut self, hash: &mut Hasher, wire: &Wire) -> Result<u64, Stopped> {
        if self.advance().map_err(|error| self.failure(error))? == 0 || self.written > 0 {
            return Ok(0);
        }
        *hash = self.hash_kept(self.next, hash.clone(), wire)?;
        self.written = self.slots[self.next].kept;
        Ok(self.written)
    }

    /// The index, length and hash of what earlier attempts have left in the files that are still to come.
    pub(super) fn kept_files(&self, wire: &Wire) -> Result<Vec<(usize, u64, Hash)>, Stopped> {
        // Skip a file whose existing bytes were already compared when the start offset was negotiated. A single file always was.
        let first = self.next + usize::from(self.written > 0 || self.slots.len() == 1);
        let kept = self.slots.iter().enumerate().skip(first).filter(|(_, slot)| slot.kept > 0);
        kept.map(|(index, slot)| Ok((index, slot.kept, self.hash_kept(index, Hasher::default(), wire)?.hash()))).collect()
    }

    fn hash_kept(&self, index: usize, mut hash: Hasher, wire: &Wire) -> Result<Hasher, Stopped> {
        let Slot { path: Some(path), kept: kept @ 1.. } = &self.slots[index] else { return Ok(hash) };
        let (path, mut buffer) = (self.data.join(path), vec![0; (*kept).min(CHUNK_LEN as u64) as usize]);
        let mut file = File::open(&path).map_err(|error| file_failure(&path, error))?.take(*kept);
        while let len @ 1.. = file.read(&mut buffer).map_err(|error| file_failure(&path, error))? {
            wire.check()?;
            hash.update(&buffer[..len]);
        }
        Ok(hash)
    }

    /// Drops the current file, which the sender cannot send. Returns how many of its bytes were missing.
    pub(super) fn skip(&mut self, why: &str) -> Result<u64, Failure> {
        let missing = self.advance().map_err(|error| self.failure(error))?;
        if let Some(entry) = self.manifest.entries().get(self.next) {
            (self.open, self.written) = (None, entry.bytes());
            self.notices.insert(Notice::skipped(&entry.path, why));
            let path = self.slots[self.next].path.take();
            path.map_or(Ok(()), |path| fs::remove_file(self.data.join(path))).map_err(|error| self.failure(error))?;
        }
        Ok(missing)
    }

    /// Appends content, which may span several files.
    pub(super) fn write(&mut self, mut content: &[u8]) -> Result<(), Failure> {
        while !content.is_empty() {
            self.write_some(&mut content).map_err(|error| self.failure(error))?;
        }
        Ok(())
    }

    fn write_some(&mut self, content: &mut &[u8]) -> io::Result<()> {
        let missing = Some(self.advance()?).filter(|missing| *missing > 0).ok_or(io::ErrorKind::FileTooLarge)?;
        let (part, rest) = content.split_at(missing.min(content.len() as u64) as usize);
        let end = self.written + part.len() as u64;
        self.open = self.take_file()?;
        match &mut self.open {
            // Another program has changed the file's length. If it was truncated, writing would silently fill the gap with zeros.
            Some(file) if file.metadata()?.len() != self.written => return Err(io::Error::other(TAMPERED)),
            // The data is all zeros: leave a hole, so that a sparse file stays sparse.
            Some(file) if part[0] == 0 && part[1..] == part[..part.len() - 1] => {
                file.set_len(end)?;
                file.seek(SeekFrom::Start(end))?;
            }
            Some(file) => file.write_all(part)?,
            None => {}
        }
        (self.written, *content) = (end, rest);
        Ok(())
    }

    /// The current file, cut to the bytes that have arrived. `None` if it is skipped.
    fn take_file(&mut self) -> io::Result<Option<File>> {
        let (None, Slot { path: Some(path), kept }) = (&self.open, &mut self.slots[self.next]) else {
            return Ok(self.open.take());
        };
        // Windows syncs only a file that is open for writing.
        let mut file = OpenOptions::new().write(true).open(self.data.join(path))?;
        if std::mem::take(kept) > 0 {
            file.set_len(self.written)?;
            file.seek(SeekFrom::Start(self.written))?;
        }
        Ok(Some(file))
    }

    /// Finishes all complete entries, up to the first that lacks content. Returns how many bytes it lacks, or 0 if there is none.
    fn advance(&mut self) -> io::Result<u64> {
        while let Some(entry) = self.manifest.entries().get(self.next) {
            match entry.bytes() - self.written {
                0 => self.finish()?,
                missing => return Ok(missing),
            }
        }
        Ok(0)
    }

    fn finish(&mut self) -> io::Result<()> {
        if matches!(self.manifest.entries()[self.next].content, Content::File(_))
            && let Some(file) = self.take_file()?
        {
            set_attributes(&file, &self.manifest.entries()[self.next])?;
            if !self.syncs_once() {
                file.sync_all()?;
            }
        }
        (self.next, self.written) = (self.next + 1, 0);
        Ok(())
    }

    /// Ends a stream that cannot be completed. What has arrived may be the only copy, so it stays.
    pub(super) fn abandon(self) {
        if self.written == 0 {
            return self.discard();
        }
        note(&format!("the incomplete data ({}) is kept in {}; it cannot be resumed", bytes(self.written), shown(&self.data)));
    }

    fn syncs_once(&self) -> bool {
        cfg!(target_os = "linux") && self.manifest.entries().len() > SYNCED_SINGLY_MAX
    }

    fn failure(&self, error: io::Error) -> Failure {
        use io::ErrorKind::{PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
        if matches!(error.kind(), PermissionDenied | QuotaExceeded | ReadOnlyFilesystem | StorageFull) {
            return Cause::Unwritable(error).at(atomic_file::parent(&self.dir)).interruption(&self.data, false);
        }
        let path = self.slots.get(self.next).and_then(|slot| slot.path.as_ref());
        file_failure(&path.map_or_else(|| self.dir.clone(), |path| self.data.join(path)), error)
    }

    /// Makes everything durable, and moves it to its targets. What cannot be moved stays staged.
    pub(super) fn commit(mut self, progress: &Progress) -> Result<Notices, Failure> {
        // A stream's entry has a placeholder length, so the last entry is checked against the bytes actually written.
        let (last, last_len) = (self.next, self.written);
        let finished = (self.next..self.slots.len()).try_for_each(|_| self.finish());
        finished.and_then(|()| self.sync_many()).map_err(|error| self.failure(error))?;
        self.check_staged(|index, len| if index == last { last_len } else { len })?;
        self.check_plan().map_err(|obstacle| obstacle.interruption(&self.data, false))?;
        // Ignore errors: without the marker, an interrupted placement only means that the files already moved are sent again.
        drop(File::create_new(self.dir.join(PLACING)));
        let needs_overwrite = !self.overwrite && self.targets().len() > 1;
        place_all(&self.plan(), progress).map_err(|obstacle| obstacle.interruption(&self.data, needs_overwrite))?;
        self.close()
    }

    /// Finishes the placed directories, and removes the staging directory, which may be inside one of them.
    fn close(mut self) -> Result<Notices, Failure> {
        let parent = atomic_file::parent(&self.dir).to_owned();
        let (enclosing, others): (Vec<_>, Vec<_>) = directories(&self.plan()).into_iter().partition(|(_, path)| *path == parent);
        let finish = |(entry, path): &(Entry, PathBuf)| finish_directory(entry, path).map_err(|error| file_failure(path, error));
        others.iter().try_for_each(finish)?;
        // Ignore `PermissionDenied`: a write-only directory (a drop box) cannot be opened for syncing.
        let synced = self.sync_many().and_then(|()| ignore(io::ErrorKind::PermissionDenied, atomic_file::sync_dir(&parent)));
        synced.map_err(|error| file_failure(&parent, error))?;
        let notices = std::mem::take(&mut self.notices);
        self.discard();
        enclosing.iter().try_for_each(finish)?;
        Ok(notices)
    }

    /// Checks that the staged files still exist and have the right length. The hash covers only what was written, and a virus
    /// scanner or a user who frees space may have removed files since.
    fn check_staged(&self, written: impl Fn(usize, u64) -> u64) -> Result<(), Failure> {
        for (index, (entry, slot)) in self.manifest.entries().iter().zip(&self.slots).enumerate() {
            let Some(path) = slot.path.as_ref().map(|path| self.data.join(path)) else { continue };
            match path.symlink_metadata() {
                Ok(found) if !found.is_file() || found.len() == written(index, entry.bytes()) => {}
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Err(self.failure(error)),
                _ => return Err(file_failure(&path, TAMPERED)),
            }
        }
        Ok(())
    }

    fn sync_many(&self) -> io::Result<()> {
        #[cfg(target_os = "linux")]
        if self.syncs_once() {
            rustix::fs::syncfs(&self.lock.file)?;
        }
        Ok(())
    }

    /// Removes the staging directory.
    pub(super) fn discard(self) {
        // Windows does not remove open files.
        drop((self.open, self.lock));
        layout::remove(&self.dir);
    }
}

/// Checks that the top-level entries can be placed. This runs before anything is created, because the staging directory may be
/// inside one of their targets.
fn check_roots(manifest: &Manifest, target: &Target, overwrite: bool) -> Result<(), Failure> {
    for root in manifest.roots() {
        if let Err(obstacle) = step(&root.content, target, &target.of(Path::new(&root_name(&root.path))), overwrite) {
            let obstacle = obstacle.of_root(overwrite);
            let is_only = manifest.roots().count() == 1;
            return Err(if is_only { obstacle.refusal_of_root(root.content == Content::Directory) } else { obstacle.refusal() });
        }
    }
    Ok(())
}
