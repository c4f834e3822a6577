//! Moves staged entries to their targets, and sets their attributes.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use causeway_proto::transfer::manifest::{Content, Entry, Manifest};

use super::layout::Slot;
use super::notice::{Notice, Notices};
use super::{file_failure, shown};
use crate::base::failure::Failure;
use crate::base::platform;

/// Where the roots of a transfer go.
pub(super) enum Target {
    /// The only root gets this path.
    Path(PathBuf),
    Directory(PathBuf),
}

impl Target {
    /// The final path of what is staged at the relative path `staged`.
    pub(super) fn of(&self, staged: &Path) -> PathBuf {
        match self {
            Self::Path(path) => path.iter().chain(staged.iter().skip(1)).collect(),
            Self::Directory(dir) => dir.join(staged),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Placed {
    /// With everything in it.
    Moved,
    /// A directory existed there, and its entries are placed one by one.
    Merged,
    Skipped,
}

/// Moves everything from `data`. Fails if a root cannot be placed; other entries are then skipped.
pub(super) fn place_all(
    data: &Path,
    manifest: &Manifest,
    slots: &[Slot],
    target: &Target,
    notices: &mut Notices,
) -> Result<(), Failure> {
    let (mut placed, mut directories) = (Vec::with_capacity(slots.len()), Vec::new());
    for (entry, slot) in manifest.entries().iter().zip(slots) {
        let outcome = match (&slot.path, manifest.parent(entry).map(|parent| placed[parent])) {
            (None, _) => Placed::Skipped,
            (_, Some(with_parent @ (Placed::Moved | Placed::Skipped))) => with_parent,
            (Some(path), parent) => match place(entry, &data.join(path), &target.of(path)) {
                Ok(outcome) => outcome,
                Err(error) if parent.is_none() => {
                    return Err(file_failure(&target.of(path), format!("{error}; the received copy is in {}", shown(data))));
                }
                Err(error) => {
                    notices
                        .insert(Notice::skipped(&entry.path, format!("it cannot replace what is at the destination: {error}")));
                    Placed::Skipped
                }
            },
        };
        placed.push(outcome);
        if entry.content == Content::Directory && outcome != Placed::Skipped {
            directories.extend(slot.path.as_ref().map(|path| (entry, target.of(path))));
        }
    }
    // Last, and children first: a directory may be read-only, and each change in it sets its time.
    for (entry, path) in directories.into_iter().rev() {
        let set = platform::open_dir(&path).and_then(|dir| dir.map_or(Ok(()), |dir| set_attributes(&dir, entry)));
        ignore(io::ErrorKind::PermissionDenied, set).map_err(|error| file_failure(&path, error))?;
    }
    Ok(())
}

fn place(entry: &Entry, staged: &Path, target: &Path) -> io::Result<Placed> {
    match (&entry.content, target.symlink_metadata()) {
        (_, Ok(existing)) if is_special(&existing) => return Err(io::Error::other("that is a special file")),
        (Content::Directory, Ok(existing)) if existing.is_dir() => {
            platform::make_writable(target, &existing);
            return Ok(Placed::Merged);
        }
        // Also a symbolic link, which must not be followed.
        (Content::Directory, Ok(_)) => fs::remove_file(target)?,
        // A private file stays private if the sender has no mode for it.
        (Content::File(_), Ok(existing)) if existing.is_file() && entry.mode.is_none() => {
            fs::set_permissions(staged, existing.permissions())?;
        }
        _ => {}
    }
    fs::rename(staged, target).map(|()| Placed::Moved)
}

fn is_special(found: &fs::Metadata) -> bool {
    !(found.is_file() || found.is_dir() || found.is_symlink())
}

pub(super) fn set_attributes(file: &File, entry: &Entry) -> io::Result<()> {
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
        Ok(found) if is_special(&found) => " as a special file: choose another path with --to",
        Ok(_) if overwrite => return Ok(()),
        Ok(_) => ": choose another path with --to, or replace it with --overwrite",
    };
    Err(Failure::Usage(format!("{} already exists{advice}", shown(path))))
}
