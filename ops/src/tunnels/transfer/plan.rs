//! Decides what happens at the target of each entry, without changing anything.
//!
//! A symbolic link is never followed, because an earlier transfer may have created it.

use std::collections::{HashMap, HashSet};
use std::fs::Metadata;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use causeway_proto::transfer::manifest::{Content, Entry, Manifest};
use causeway_secret_file::atomic_file;

use super::access;
use super::obstacle::{Cause, Obstacle};

/// The most obstacles that one attempt reports.
const OBSTACLES_MAX: usize = 20;

/// Where the top-level entries (roots) of a transfer go.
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

    /// Whether `--to` names `path` itself.
    pub(super) fn is(&self, path: &Path) -> bool {
        matches!(self, Self::Path(named) if named == path)
    }
}

/// Where an entry is staged.
#[derive(Clone, Default)]
pub(super) struct Slot {
    /// Relative to the staged data. `None`: the entry is skipped.
    pub(super) path: Option<PathBuf>,
    /// How many bytes an earlier attempt has left in the staged file.
    pub(super) kept: u64,
}

pub(super) enum Step {
    Create,
    /// The entries of a directory are placed one by one in this existing one.
    Merge(Metadata),
    ReplaceFile(Metadata),
    /// The entry replaces a link that has this target.
    ReplaceLink(PathBuf),
    /// The same link is there already.
    Keep,
}

/// How `content` gets to `path` in `target`, given what is there now.
pub(super) fn step(content: &Content, target: &Target, path: &Path, overwrite: bool) -> Result<Step, Obstacle> {
    let found = match path.symlink_metadata() {
        Ok(found) => found,
        // `NotADirectory` is reported later, when the parent directory is checked.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(Step::Create),
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            return Err(Cause::Unwritable(error).at(atomic_file::parent(path)));
        }
        Err(error) => return Err(Cause::Unwritable(error).at(path)),
    };
    let step = match (content, path.read_link()) {
        (Content::Link(new), Ok(old)) if old.as_os_str() == new.as_str() => Ok(Step::Keep),
        (Content::Link(_), Ok(old)) => Ok(Step::ReplaceLink(old)),
        (_, Ok(old)) if target.is(path) => Ok(Step::ReplaceLink(old)),
        (_, Ok(old)) => Err(Cause::Link(old)),
        (Content::Directory, _) if found.is_dir() => Ok(Step::Merge(found.clone())),
        _ if found.is_dir() => Err(Cause::Directory),
        _ if found.is_file() => Ok(Step::ReplaceFile(found.clone())),
        _ => Err(Cause::Special),
    };
    if !matches!(step, Ok(Step::Keep | Step::Merge(_)))
        && let Some(protection) = access::protection(path, &found)
    {
        return Err(Cause::Protected(protection).at(path));
    }
    let step = step.map_err(|cause| cause.at(path))?;
    if overwrite { Ok(step) } else { Err(Cause::Exists.at(path)) }
}

/// The entries that are staged in `data`, and where they go.
pub(super) struct Plan<'a> {
    pub(super) data: &'a Path,
    pub(super) manifest: &'a Manifest,
    pub(super) slots: &'a [Slot],
    pub(super) target: &'a Target,
    pub(super) overwrite: bool,
}

impl Plan<'_> {
    /// The index, entry and staged path of everything that is not skipped, parents first.
    pub(super) fn entries(&self) -> impl DoubleEndedIterator<Item = (usize, &Entry, &Path)> {
        let entries = self.manifest.entries().iter().zip(self.slots).enumerate();
        entries.filter_map(|(index, (entry, slot))| Some((index, entry, slot.path.as_deref()?)))
    }

    /// What would make the placement fail now.
    pub(super) fn obstacles(&self) -> Vec<Obstacle> {
        let mut obstacles = Vec::new();
        // The existing directories that entries are merged into, by manifest index (`None` is the parent of the roots). Each maps
        // to the outermost enclosing directory that is on another mount than the staging directory, if any.
        let mut merged: HashMap<Option<usize>, Option<(&Entry, &Path)>> = HashMap::from([(None, None)]);
        let has_one_root = self.manifest.roots().count() == 1;
        let mut checked = HashSet::new();
        for (index, entry, staged) in self.entries() {
            let parent = self.manifest.parent(entry);
            // An entry whose parent is not merged needs no check, because it is moved together with that parent.
            let Some(&other_mount) = merged.get(&parent) else { continue };
            let path = self.target.of(staged);
            let dir = atomic_file::parent(&path);
            match step(&entry.content, self.target, &path, self.overwrite) {
                Ok(Step::Keep) => {}
                Ok(Step::Merge(_)) => {
                    let is_first = other_mount.is_none() && !access::is_same_mount(&path, self.data);
                    merged.insert(Some(index), if is_first { Some((entry, staged)) } else { other_mount });
                }
                Ok(_) if !checked.insert(parent) => {}
                Ok(_) => {
                    if let Err(error) = access::check_writable(dir, parent.is_some()) {
                        add(&mut obstacles, Cause::Unwritable(error).at(dir));
                    }
                    if let Some((top, staged)) = other_mount {
                        let is_everything = has_one_root && !top.path.contains('/');
                        let cause = if is_everything { Cause::NewMount } else { Cause::OtherMount(top.path.clone()) };
                        add(&mut obstacles, cause.at(&self.target.of(staged)));
                    }
                }
                Err(obstacle) if parent.is_none() => add(&mut obstacles, obstacle.of_root(self.overwrite)),
                Err(obstacle) => add(&mut obstacles, obstacle),
            }
        }
        obstacles
    }
}

/// Records an obstacle once, although many entries may run into it.
fn add(obstacles: &mut Vec<Obstacle>, new: Obstacle) {
    if obstacles.len() < OBSTACLES_MAX && !obstacles.iter().any(|known| known.is_same(&new)) {
        obstacles.push(new);
    }
}
