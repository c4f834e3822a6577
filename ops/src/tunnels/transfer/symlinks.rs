//! Finds the symbolic links of a transfer that would lead out of their top-level directory once everything is in place.

use std::collections::HashMap;
use std::io::ErrorKind;
use std::path::{MAIN_SEPARATOR, Path, PathBuf};

use causeway_proto::transfer::manifest::{Content, Manifest, is_local_name};

use super::plan::{Slot, Target};

/// The most links that one lookup follows, as on Linux.
const HOPS_MAX: usize = 40;

/// What a receiver does with a symbolic link that may lead outside.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OutsideLinks {
    Skip,
    Create,
    RefuseTransfer,
}

/// The links that may lead outside, by their index in `manifest`, each with its target. `data` must hold the directories and
/// files at their `slots`, and no link yet.
pub(super) fn outside<'a>(data: &Path, manifest: &'a Manifest, slots: &[Slot], target: &Target) -> HashMap<usize, &'a str> {
    let links = manifest.entries().iter().enumerate().filter_map(|(index, entry)| {
        let Content::Link(to) = &entry.content else { return None };
        Some((index, slots[manifest.parent(entry)?].path.as_deref()?, entry.name(), to.as_str()))
    });
    let view = View { data, target, links: links.clone().map(|(_, dir, name, to)| (dir.join(name), to)).collect() };
    links.filter(|(_, dir, _, to)| view.follow(dir, to, &mut 0).is_none()).map(|(index, _, _, to)| (index, to)).collect()
}

/// The destination as it will be: the transfer's entries on top of what is there already. Paths are relative to `data`.
struct View<'a> {
    data: &'a Path,
    target: &'a Target,
    links: HashMap<PathBuf, &'a str>,
}

enum Found {
    Link(String),
    /// A directory of the transfer.
    Directory,
    /// Anything else, or nothing.
    Other,
}

impl View<'_> {
    /// Where a link in `dir` with the target `to` leads. `None` if that is outside, or cannot be determined.
    ///
    /// `..` may only climb out of a directory. A later transfer could turn anything else into a link to another depth.
    fn follow(&self, dir: &Path, to: &str, hops: &mut usize) -> Option<PathBuf> {
        *hops += 1;
        if *hops > HOPS_MAX || to.starts_with('/') {
            return None;
        }
        let (mut path, mut may_climb) = (dir.to_owned(), true);
        for part in to.split('/').filter(|part| !matches!(*part, "" | ".")) {
            if part == ".." && may_climb && path.iter().count() > 1 {
                path.pop();
                continue;
            }
            let next = is_local_name(part).then(|| path.join(part))?;
            (path, may_climb) = match self.find(&next)? {
                Found::Link(to) => (self.follow(&path, &to, hops)?, false),
                Found::Directory => (next, may_climb),
                Found::Other => (next, false),
            };
        }
        Some(path)
    }

    fn find(&self, path: &Path) -> Option<Found> {
        if let Some(to) = self.links.get(path) {
            return Some(Found::Link((*to).to_owned()));
        }
        if let Ok(staged) = self.data.join(path).symlink_metadata() {
            return Some(if staged.is_dir() { Found::Directory } else { Found::Other });
        }
        let existing = self.target.of(path);
        match existing.symlink_metadata() {
            Ok(found) if found.is_symlink() => {
                Some(Found::Link(existing.read_link().ok()?.to_str()?.replace(MAIN_SEPARATOR, "/")))
            }
            Err(error) if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => None,
            _ => Some(Found::Other),
        }
    }
}
