//! Moves staged entries to their targets, and sets their attributes.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use causeway_proto::transfer::manifest::{Content, Entry};

use super::access;
use super::notice::Notice;
use super::obstacle::{Cause, Obstacle};
use super::plan::{Plan, Step, step};
use super::progress::Progress;
use crate::base::platform;

/// Moves everything, and stops at the first entry that cannot be placed.
pub(super) fn place_all(plan: &Plan<'_>, progress: &Progress) -> Result<(), Obstacle> {
    let mut merged = HashSet::new();
    for (index, entry, staged) in plan.entries() {
        if plan.manifest.parent(entry).is_some_and(|parent| !merged.contains(&parent)) {
            continue;
        }
        let target = plan.target.of(staged);
        let step = step(&entry.content, plan.target, &target, plan.overwrite)?;
        place(entry, &step, &plan.data.join(staged), &target).map_err(|error| Cause::Unwritable(error).at(&target))?;
        if let Step::ReplaceLink(old) = &step {
            let file = if plan.target.is(&target) { target.display().to_string() } else { entry.path.clone() };
            progress.report(&[Notice::ReplacedLink { file, to: old.display().to_string() }].into());
        }
        if matches!(step, Step::Merge(_)) {
            merged.insert(index);
        }
    }
    Ok(())
}

fn place(entry: &Entry, step: &Step, staged: &Path, target: &Path) -> io::Result<()> {
    match (step, &entry.content) {
        (Step::Keep, _) => return Ok(()),
        (Step::Merge(existing), _) => {
            platform::make_writable(target, existing);
            return Ok(());
        }
        (Step::ReplaceFile(_) | Step::ReplaceLink(_), Content::Directory) => fs::remove_file(target)?,
        // If the sender gave no mode, keep that of the replaced file, so that a private file stays private.
        (Step::ReplaceFile(existing), Content::File(_)) if entry.mode.is_none() => {
            fs::set_permissions(staged, existing.permissions())?;
        }
        _ => {}
    }
    #[cfg(unix)]
    super::group::inherit(staged, causeway_secret_file::atomic_file::parent(target))?;
    fs::rename(staged, target)
}

/// Returns the directories and their targets, children first, because a parent's new mode may deny access to its children.
pub(super) fn directories(plan: &Plan<'_>) -> Vec<(Entry, PathBuf)> {
    let directories = plan.entries().filter(|(_, entry, _)| entry.content == Content::Directory);
    directories.rev().map(|(_, entry, staged)| (entry.clone(), plan.target.of(staged))).collect()
}

/// Sets the attributes of a directory; call it after the last change inside. A sticky directory is shared with other users, so
/// its attributes are left alone.
pub(super) fn finish_directory(entry: &Entry, path: &Path) -> io::Result<()> {
    let set = platform::open_dir(path).and_then(|dir| {
        let Some(dir) = dir else { return Ok(()) };
        let before = dir.metadata()?;
        if !access::is_sticky(&before) {
            set_attributes(&dir, entry)?;
            #[cfg(unix)]
            super::group::keep_setgid(&dir, &before)?;
        }
        Ok(())
    });
    ignore(io::ErrorKind::PermissionDenied, ignore(io::ErrorKind::ReadOnlyFilesystem, set))
}

pub(super) fn modified(entry: &Entry) -> Option<SystemTime> {
    let ns = entry.modified_ns?;
    let span = Duration::from_nanos(ns.unsigned_abs());
    if ns < 0 { UNIX_EPOCH.checked_sub(span) } else { UNIX_EPOCH.checked_add(span) }
}

pub(super) fn set_attributes(file: &File, entry: &Entry) -> io::Result<()> {
    let set = || {
        modified(entry).map_or(Ok(()), |time| file.set_modified(time))?;
        entry.mode.and_then(platform::permissions).map_or(Ok(()), |permissions| file.set_permissions(permissions))
    };
    // FAT and some network file systems have no modes.
    ignore(io::ErrorKind::PermissionDenied, ignore(io::ErrorKind::Unsupported, set()))
}

pub(super) fn ignore(kind: io::ErrorKind, result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == kind { Ok(()) } else { Err(error) })
}
