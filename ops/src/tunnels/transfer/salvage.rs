//! Recovers content from earlier attempts into the staging directory. The sender verifies it like any partial download.

use std::collections::HashSet;
use std::fs::{self, File, Metadata};
use std::io;
use std::path::{Path, PathBuf};

use causeway_proto::transfer::manifest::Entry;

use super::layout::{self, DATA};
use super::lock::Lock;
use super::placement::modified;
use super::plan::{Plan, Target};

/// The staging directory of an earlier attempt, at another location.
pub(super) struct Earlier {
    dir: PathBuf,
    lock: Lock,
}

impl Earlier {
    /// Returns `None` unless `dir` holds a part of `root`, and is not in use.
    pub(super) fn open(dir: &Path, root: &str) -> Option<Self> {
        let data = dir.join(DATA);
        if data.is_symlink() || !data.join(root).exists() {
            return None;
        }
        Some(Self { dir: dir.to_owned(), lock: Lock::acquire(dir).ok()?? })
    }

    /// Renames the earlier data directory to `data`, which needs no disk space. If that fails, returns `self` to be copied
    /// instead.
    pub(super) fn rename(self, data: &Path) -> Option<Self> {
        if fs::rename(self.dir.join(DATA), data).is_err() {
            return Some(self);
        }
        self.remove();
        None
    }

    pub(super) fn copy(self, plan: &Plan<'_>) -> io::Result<()> {
        copy_files(plan, &Target::Directory(self.dir.join(DATA)), |entry, found| found.len() <= entry.bytes())?;
        self.remove();
        Ok(())
    }

    fn remove(self) {
        // Windows does not remove open files.
        drop(self.lock);
        layout::remove(&self.dir);
    }
}

/// Copies back what an interrupted placement has moved to the targets.
pub(super) fn copy_placed(plan: &Plan<'_>) -> io::Result<()> {
    copy_files(plan, plan.target, |entry, found| found.len() == entry.bytes() && found.modified().ok() == modified(entry))
}

/// Copies each file that `fits` and is longer than the staged one. Follows no links.
fn copy_files(plan: &Plan<'_>, from: &Target, fits: impl Fn(&Entry, &Metadata) -> bool) -> io::Result<()> {
    let mut directories = HashSet::new();
    for (index, entry, staged) in plan.entries() {
        if plan.manifest.parent(entry).is_some_and(|parent| !directories.contains(&parent)) {
            continue;
        }
        let source = from.of(staged);
        let Ok(found) = source.symlink_metadata() else { continue };
        if found.is_dir() {
            directories.insert(index);
        } else if found.is_file()
            && found.len() > plan.slots[index].kept
            && fits(entry, &found)
            && let Ok(mut file) = File::open(source)
        {
            io::copy(&mut file, &mut File::create(plan.data.join(staged))?)?;
        }
    }
    Ok(())
}
