//! Gives each entry of a manifest a name of its own in the staging directory, before any content arrives.
//!
//! Each is created exclusively, so the file system decides which names are equal or invalid, and no path leads through a link.

use std::collections::HashMap;
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use causeway_proto::transfer::file_name;
use causeway_proto::transfer::manifest::{Content, Entry, Manifest, is_local_name};
use causeway_proto::transfer::offer::NAME_LEN_MAX;
use sha2::{Digest, Sha256};
use walkdir::WalkDir;

use super::meter::note;
use super::notice::{Notice, Notices};
use super::plan::{Slot, Target};
use super::{shown, symlinks};
use crate::base::output::bytes;
use crate::base::platform;

/// The suffix of a staging directory's name.
pub(super) const SUFFIX: &str = ".causeway-part";
/// The subdirectory of a staging directory that holds the received entries.
pub(super) const DATA: &str = "data";
/// The file in a staging directory that a receiver locks.
pub(super) const LOCK: &str = "lock";
/// An empty marker file in a staging directory. If it exists, some entries may already have been moved to their targets.
pub(super) const PLACING: &str = "placing";
/// The longest extension that a changed name keeps.
const EXTENSION_LEN_MAX: usize = 16;

/// Makes `data` hold exactly the entries of `manifest`. Files that are there already keep their content. If `confined_to` is
/// given, links that would lead outside at that target are skipped.
pub(super) fn prepare(
    data: &Path,
    manifest: &Manifest,
    confined_to: Option<&Target>,
    notices: &mut Notices,
) -> io::Result<Vec<Slot>> {
    let mut slots = reuse(data, manifest)?;
    let of_kind = |is_link| {
        manifest.entries().iter().enumerate().filter(move |(_, entry)| matches!(entry.content, Content::Link(_)) == is_link)
    };
    for (index, _) in of_kind(false) {
        notices.extend(stage(data, manifest, index, &mut slots)?);
    }
    // Links come last, because where they lead depends on the directories, and Windows needs to know whether their targets are
    // directories.
    let outside = confined_to.map(|target| symlinks::outside(data, manifest, &slots, target)).unwrap_or_default();
    for (index, entry) in of_kind(true) {
        notices.extend(match outside.get(&index) {
            Some(to) => Some(Notice::skipped(
                &entry.path,
                format!("the symbolic link to {to} may point outside the directory; `receive --outside-links` creates it"),
            )),
            None => stage(data, manifest, index, &mut slots)?,
        });
    }
    Ok(slots)
}

/// Creates the entry `index`, unless it has a path already. Returns a notice if the file system takes none of its names.
fn stage(data: &Path, manifest: &Manifest, index: usize, slots: &mut [Slot]) -> io::Result<Option<Notice>> {
    let (entry, mut failure) = (&manifest.entries()[index], None);
    for path in candidates(manifest, entry, slots) {
        if slots[index].path.is_some() {
            break;
        }
        match create(&data.join(&path), &entry.content) {
            Ok(()) => (slots[index].path, failure) = (Some(path), None),
            Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => return Err(error),
            Err(error) => failure = Some(error),
        }
    }
    Ok(failure.map(|error| Notice::skipped(&entry.path, format!("the destination cannot hold it: {error}"))))
}

/// Removes a staging directory. If it contains files that the receiver did not create, those and the directory are kept.
pub(super) fn remove(dir: &Path) {
    drop(fs::remove_dir_all(dir.join(DATA)));
    for file in [PLACING, LOCK] {
        drop(fs::remove_file(dir.join(file)));
    }
    drop(fs::remove_dir(dir));
}

/// Assigns what is in `data` to the entries, and removes the rest.
fn reuse(data: &Path, manifest: &Manifest) -> io::Result<Vec<Slot>> {
    if data.is_symlink() {
        fs::remove_file(data)?;
    }
    fs::create_dir_all(data)?;
    // Release 0.2.0 staged top-level entries under the sender's unsanitised names. Rename them, so that they can be resumed.
    for root in manifest.roots().filter(|root| is_local_name(&root.path) && root_name(&root.path) != root.path) {
        drop(fs::rename(data.join(&root.path), data.join(root_name(&root.path))));
    }
    let mut found = HashMap::new();
    for file in WalkDir::new(data).min_depth(1) {
        let file = file?;
        found.insert(file.path().to_owned(), file.metadata()?);
    }
    let mut slots = vec![Slot::default(); manifest.entries().len()];
    for (index, entry) in manifest.entries().iter().enumerate() {
        if found.is_empty() {
            break;
        }
        let fits = |found: &Metadata| match entry.content {
            Content::File(len) => found.is_file() && found.len() <= len,
            Content::Directory => found.is_dir(),
            Content::Link(_) => false,
        };
        let path = candidates(manifest, entry, &slots).into_iter().find(|path| found.get(&data.join(path)).is_some_and(fits));
        if let Some((file, metadata)) = path.as_ref().and_then(|path| found.remove_entry(&data.join(path))) {
            platform::make_writable(&file, &metadata);
            slots[index] = Slot { path, kept: metadata.len().min(entry.bytes()) };
        }
    }
    let unwanted: u64 = found.values().filter(|found| found.is_file()).map(Metadata::len).sum();
    if unwanted > 0 {
        note(&format!(
            "removing {} of an earlier download from {}: the sender does not offer those files",
            bytes(unwanted),
            shown(data)
        ));
    }
    for (path, metadata) in found {
        match if metadata.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) } {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(slots)
}

/// The paths that `entry` may get, best first. There are none if its directory has no path.
fn candidates(manifest: &Manifest, entry: &Entry, slots: &[Slot]) -> Vec<PathBuf> {
    let (dir, name) = match manifest.parent(entry) {
        Some(parent) => (slots[parent].path.as_deref(), entry.name().to_owned()),
        None => (Some(Path::new("")), root_name(&entry.path)),
    };
    let names = [name.clone(), portable_name(&name)];
    names.iter().filter(|name| is_local_name(name)).filter_map(|name| Some(dir?.join(name))).collect()
}

fn create(path: &Path, content: &Content) -> io::Result<()> {
    match content {
        Content::File(_) => File::create_new(path).map(drop),
        Content::Directory => fs::create_dir(path),
        Content::Link(target) => platform::symlink(target, path),
    }
}

/// The notice for an entry that is staged at `path`, if that is not its name.
pub(super) fn renamed(entry: &Entry, path: &Path) -> Option<Notice> {
    let name = path.file_name().filter(|name| *name != entry.name())?;
    let why = if *name == *root_name(&entry.path) {
        "a top-level name must not be hidden or misleading"
    } else {
        "the destination does not allow the name, or cannot tell it from another"
    };
    Some(Notice::Renamed { file: entry.path.clone(), to: path.display().to_string(), why: why.to_owned() })
}

/// Sanitises the name of a top-level entry. A sender must not be able to create a hidden file such as `.profile`, or a directory
/// that a later transfer mistakes for its staging directory.
pub(super) fn root_name(name: &str) -> String {
    // Sanitise in two parts, because `file_name` would truncate a long name and drop its extension.
    let (start, end) = name.split_at(name.floor_char_boundary(NAME_LEN_MAX));
    let name = file_name(start) + &file_name(&format!("_{end}"))[1..];
    if name.to_lowercase().trim_end_matches(['.', ' ']).ends_with(SUFFIX) || !is_local_name(&name) {
        portable_name(&name)
    } else {
        name
    }
}

/// A name that any file system allows. Its hash distinguishes it from similar names, and is the same when the transfer
/// resumes.
pub(super) fn portable_name(name: &str) -> String {
    let is_extension =
        |text: &str| (1..=EXTENSION_LEN_MAX).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_alphanumeric());
    let dot = name.rfind('.').filter(|dot| *dot > 0 && is_extension(&name[dot + 1..]));
    let (stem, extension) = name.split_at(dot.unwrap_or(name.len()));
    let stem = stem[..stem.floor_char_boundary(NAME_LEN_MAX / 2)].replace(|c| c < ' ' || "\\:*?\"<>|.".contains(c), "_");
    format!("{stem}~{}{extension}", data_encoding::HEXLOWER.encode(&Sha256::digest(name)[..3]))
}
