//! The list of files, directories and symbolic links in a transfer. No path in a valid manifest is absolute, contains
//! `..`, or leads through a link.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};

/// The most entries in a manifest.
pub const ENTRIES_MAX: usize = 1_000_000;
/// The most bytes in all paths and link targets together.
pub const PATHS_LEN_MAX: usize = 128 << 20;
/// The longest path or link target.
pub const PATH_LEN_MAX: usize = 4096;

/// One file, directory or link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Relative to the destination, with `/` as the separator.
    pub path: String,
    /// Its type.
    pub content: Content,
    /// Unix permission bits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<u32>,
    /// The modification time, in nanoseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub modified_ns: Option<i64>,
}

impl Entry {
    /// Returns the last part of the path.
    #[must_use]
    pub fn name(&self) -> &str {
        self.path.rsplit('/').next().unwrap_or_default()
    }

    /// Returns the length of its content, which is 0 unless it is a file.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        if let Content::File(len) = self.content { len } else { 0 }
    }

    /// Whether this is a link that may point outside its tree.
    #[must_use]
    pub fn leads_outside(&self) -> bool {
        matches!(&self.content, Content::Link(target) if !stays_inside(&self.path, target))
    }
}

/// The type of an [`Entry`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Content {
    /// A regular file of this length.
    File(u64),
    /// A directory.
    Directory,
    /// A symbolic link with this target.
    Link(String),
}

/// Why an entry is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ManifestError {
    /// A limit is exceeded.
    #[error("a transfer holds at most {ENTRIES_MAX} entries, with {} MiB of paths", PATHS_LEN_MAX >> 20)]
    TooLarge,
    /// The path is absolute, contains `..`, or is otherwise invalid.
    #[error("the path is not a relative path of at most {PATH_LEN_MAX} bytes")]
    Path,
    /// The parent is missing, or is not a directory.
    #[error("the path is not inside a directory of the transfer")]
    Parent,
    /// The path is listed twice.
    #[error("the transfer already has an entry with this name")]
    Duplicate,
    /// The link is not in a directory, or its target is empty or too long.
    #[error("the symbolic link is invalid")]
    Link,
}

/// Valid entries, each after its parent directory.
#[derive(Clone, Debug, Default)]
pub struct Manifest {
    entries: Vec<Entry>,
    indices: HashMap<String, usize>,
    paths_len: usize,
    bytes: u64,
}

impl Manifest {
    /// Appends an entry.
    ///
    /// # Errors
    /// [`ManifestError`]; the manifest is then unchanged.
    pub fn push(&mut self, entry: Entry) -> Result<(), ManifestError> {
        if entry.path.len() > PATH_LEN_MAX || !entry.path.split('/').all(is_name) {
            return Err(ManifestError::Path);
        }
        let is_root = !entry.path.contains('/');
        if !is_root && self.parent(&entry).is_none_or(|parent| self.entries[parent].content != Content::Directory) {
            return Err(ManifestError::Parent);
        }
        if self.indices.contains_key(&entry.path) {
            return Err(ManifestError::Duplicate);
        }
        let (len, target_len) = match &entry.content {
            Content::File(len) => (*len, 0),
            Content::Directory => (0, 0),
            Content::Link(target) if !is_root && (1..=PATH_LEN_MAX).contains(&target.len()) => (0, target.len()),
            Content::Link(_) => return Err(ManifestError::Link),
        };
        let paths_len = self.paths_len + entry.path.len() + target_len;
        let fits = self.entries.len() < ENTRIES_MAX && paths_len <= PATHS_LEN_MAX;
        self.bytes = self.bytes.checked_add(len).filter(|_| fits).ok_or(ManifestError::TooLarge)?;
        self.paths_len = paths_len;
        self.indices.insert(entry.path.clone(), self.entries.len());
        self.entries.push(entry);
        Ok(())
    }

    /// Returns the index of the directory that contains `entry`.
    #[must_use]
    pub fn parent(&self, entry: &Entry) -> Option<usize> {
        self.indices.get(entry.path.rsplit_once('/')?.0).copied()
    }

    /// Returns all entries, in the order in which they were added.
    #[must_use]
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// Returns the entries that have no parent.
    pub fn roots(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter().filter(|entry| !entry.path.contains('/'))
    }

    /// Returns the total length of the files.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }
}

/// Whether `name` means a plain directory entry on this system. A manifest may hold names that do not.
#[must_use]
pub fn is_local_name(name: &str) -> bool {
    is_name(name) && (!cfg!(windows) || is_windows_name(name))
}

fn is_name(name: &str) -> bool {
    !matches!(name, "" | "." | "..") && !name.contains(['\0', '/'])
}

/// Windows gives a meaning to drive letters, streams, trailing dots and device names.
fn is_windows_name(name: &str) -> bool {
    let stem = name.split('.').next().unwrap_or_default().trim_end().to_ascii_uppercase();
    let is_port = ["COM", "LPT"].iter().any(|port| stem.strip_prefix(port).is_some_and(|number| number.chars().count() == 1));
    let is_device = is_port || ["CON", "PRN", "AUX", "NUL", "CONIN$", "CONOUT$"].contains(&stem.as_str());
    !is_device && !name.ends_with(['.', ' ']) && !name.contains(|c| c < ' ' || "\\:*?\"<>|".contains(c))
}

/// Whether the symbolic link at `path` stays inside its tree.
///
/// `..` is allowed only at the start of `target`, where it climbs real directories. Later in the target it could climb out of
/// another link's target.
fn stays_inside(path: &str, target: &str) -> bool {
    let parts = || target.split('/').filter(|part| !matches!(*part, "" | "."));
    let levels_up = parts().take_while(|part| *part == "..").count();
    !target.starts_with('/') && levels_up < path.matches('/').count() && parts().skip(levels_up).all(is_local_name)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn entry(path: &str, content: Content) -> Entry {
        Entry { path: path.to_owned(), content, mode: None, modified_ns: None }
    }

    #[test]
    fn entries_that_could_leave_the_destination_are_refused() {
        use ManifestError::{Duplicate, Link, Parent, Path, TooLarge};
        let (file, link) = (|| Content::File(1), |target: &str| Content::Link(target.to_owned()));
        let mut manifest = Manifest::default();
        for (path, content, expected) in [
            ("d", Content::Directory, Ok(())),
            ("d/e", Content::Directory, Ok(())),
            ("d/.hidden", file(), Ok(())),
            ("d/e/up", link("../.hidden"), Ok(())),
            ("d/here", link("."), Ok(())),
            ("d/here/file", file(), Err(Parent)),
            ("d/out", link(""), Err(Link)),
            ("d/out", link("/etc"), Ok(())),
            ("d/out/passwd", file(), Err(Parent)),
            ("top", link("d"), Err(Link)),
            ("d/e", link("."), Err(Duplicate)),
            ("d/../x", file(), Err(Path)),
            ("/etc", file(), Err(Path)),
            ("other/x", file(), Err(Parent)),
            ("huge", Content::File(u64::MAX), Err(TooLarge)),
        ] {
            assert_eq!(manifest.push(entry(path, content)), expected, "{path}");
        }
        assert_eq!((manifest.entries().len(), manifest.roots().count(), manifest.bytes()), (6, 1, 1));
    }

    #[test]
    fn windows_refuses_its_special_names() {
        assert!(["C:", "a\\b", "nul.txt", "COM1", "a.", "a:stream"].iter().all(|name| !is_windows_name(name)));
        assert!(["report.pdf", ".git", "COMMON", "nullable"].iter().all(|name| is_windows_name(name)));
    }

    /// Follows `path` from `directory` as the kernel would. Returns `None` if it leaves the tree.
    fn resolve(manifest: &Manifest, mut directory: Vec<String>, path: &str, links_left: u32) -> Option<Vec<String>> {
        for part in path.split('/').filter(|part| !matches!(*part, "" | ".")) {
            if part == ".." {
                directory.pop().filter(|_| !directory.is_empty())?;
                continue;
            }
            let next = format!("{}/{part}", directory.join("/"));
            match manifest.entries().iter().find(|entry| entry.path == next).map(|entry| &entry.content) {
                Some(Content::Link(target)) if links_left > 0 => {
                    directory = resolve(manifest, directory, target, links_left - 1)?
                }
                _ => directory.push(part.to_owned()),
            }
        }
        Some(directory)
    }

    proptest! {
        #[test]
        fn no_chain_of_inside_links_leaves_the_tree(
            links in prop::collection::vec(("d(/a)?(/b)?/[xyz]", r"(\.\.|\.|[abxyz])(/(\.\.|[abxyz])){0,2}"), 0..12),
        ) {
            let mut manifest = Manifest::default();
            for directory in ["d", "d/a", "d/a/b"] {
                manifest.push(entry(directory, Content::Directory)).expect("valid");
            }
            for link in links.into_iter().map(|(path, target)| entry(&path, Content::Link(target))).filter(|link| !link.leads_outside()) {
                manifest.push(link).ok();
            }
            for entry in &manifest.entries()[3..] {
                prop_assert!(resolve(&manifest, vec!["d".to_owned()], &entry.path[2..], 4).is_some(), "{:?}", entry);
            }
        }
    }
}
