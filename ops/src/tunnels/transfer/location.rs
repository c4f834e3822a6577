//! Chooses the staging directory. It must be on the same mount as the target, because entries are moved there by renaming.

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use causeway_proto::transfer::manifest::Manifest;
use causeway_proto::transfer::offer::NAME_LEN_MAX;
use causeway_secret_file::atomic_file;

use super::access;
use super::layout::{SUFFIX, portable_name};
use super::lock::Lock;
use super::obstacle::{Cause, Obstacle};

pub(super) struct Location {
    preferred: PathBuf,
    /// The directory to use if the preferred name is invalid or taken.
    fallback: PathBuf,
    /// Other directories that may hold a partial download: from before the destination changed, or from release 0.3.0.
    pub(super) earlier: Vec<PathBuf>,
}

impl Location {
    /// Chooses a location beside `root`, the target of the first entry, or inside it if only that works. `to` is the
    /// value of `--to`.
    pub(super) fn choose(manifest: &Manifest, root: &Path, to: Option<&Path>) -> Self {
        let [mut preferred, mut fallback] = beside(root);
        let mut earlier: Vec<_> = [root].into_iter().chain(to).flat_map(beside).collect();
        if root.is_dir() {
            let parent = atomic_file::parent(root);
            let is_only_mount = manifest.roots().count() == 1 && !access::is_same_mount(root, parent);
            let inside = inside(root, manifest);
            earlier.extend(inside.clone());
            if is_only_mount || access::check_writable(parent, false).is_err() {
                [preferred, fallback] = inside;
            }
        }
        earlier.retain(|dir| *dir != preferred && *dir != fallback);
        Self { preferred, fallback, earlier }
    }

    /// Creates and locks the directory, and returns its path. Returns `None` if another receiver has the lock.
    pub(super) fn lock(&self) -> Result<Option<(PathBuf, Lock)>, Obstacle> {
        let parent = atomic_file::parent(&self.preferred);
        let unwritable = |error| Cause::Unwritable(error).at(parent);
        access::check_writable(parent, false).map_err(unwritable)?;
        let lock = |dir: &Path| Lock::acquire(dir).map(|lock| Some((dir.to_owned(), lock?)));
        lock(&self.preferred).or_else(|_| lock(&self.fallback)).map_err(unwritable)
    }
}

fn beside(target: &Path) -> [PathBuf; 2] {
    let name = target.file_name().unwrap_or_default().to_string_lossy();
    [&name[..name.floor_char_boundary(NAME_LEN_MAX)], &portable_name(&name)]
        .map(|name| target.with_file_name(format!("{name}{SUFFIX}")))
}

/// Returns two candidate staging directories inside `root`. No manifest entry has either name, in any letter case, so no entry
/// can be merged into the staging directory.
fn inside(root: &Path, manifest: &Manifest) -> [PathBuf; 2] {
    let hidden = manifest.entries().iter().filter(|entry| entry.name().starts_with('.') && entry.path.matches('/').count() == 1);
    let taken: HashSet<_> = hidden.map(|entry| entry.name().to_uppercase()).collect();
    let mut free = (0_u32..).map(|number| format!(".{number}{SUFFIX}")).filter(|name| !taken.contains(&name.to_uppercase()));
    std::array::from_fn(|_| root.join(free.next().unwrap_or_default()))
}
