//! The files and directories that are sent: their manifest, their contents, and whether they have changed.

use std::fs::{self, File, Metadata};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use causeway_proto::transfer::Offer;
use causeway_proto::transfer::manifest::{Content, Entry, Manifest, ManifestError};
use walkdir::WalkDir;

use super::file_failure;
use crate::failure::Failure;
use crate::platform;

const USE_ARCHIVE: &str = "send an archive instead, as in `tar c DIRECTORY | causeway send -`";

/// What differs after a change.
#[derive(PartialEq, Eq)]
struct Stamp(u64, Option<SystemTime>, (u64, i64, i64));

impl Stamp {
    fn of(metadata: &Metadata) -> Self {
        Self(metadata.len(), metadata.modified().ok(), platform::change_marker(metadata))
    }
}

/// A manifest entry on this machine.
struct Listed {
    path: PathBuf,
    /// A symbolic link that the user names is followed.
    is_root: bool,
    stamp: Stamp,
    /// The offset in the transfer at which its content ends.
    end: u64,
}

pub(super) struct Tree {
    manifest: Manifest,
    listed: Vec<Listed>,
    /// The file being read, and the offset in the transfer that its next byte has.
    open: Option<(usize, File, u64)>,
}

impl Tree {
    pub(super) fn scan(roots: &[PathBuf]) -> Result<Self, Failure> {
        let mut tree = Self { manifest: Manifest::default(), listed: Vec::new(), open: None };
        for root in roots {
            let metadata = root.metadata().map_err(|error| unreadable(root, &error))?;
            let name = root_name(root)?;
            tree.add(root, name.clone(), &metadata, true)?;
            for found in WalkDir::new(root).min_depth(1).sort_by_file_name() {
                let listed = found.and_then(|found| found.metadata().map(|metadata| (found.into_path(), metadata)));
                let (path, metadata) = listed.map_err(anyhow::Error::new)?;
                let parts = path.strip_prefix(root).unwrap_or(&path).iter().map(|part| part.to_str());
                let parts: Option<Vec<&str>> = [Some(name.as_str())].into_iter().chain(parts).collect();
                let parts = parts.ok_or_else(|| refused(&path, "the name is not valid UTF-8"))?;
                tree.add(&path, parts.join("/"), &metadata, false)?;
            }
        }
        Ok(tree)
    }

    fn add(&mut self, path: &Path, name: String, metadata: &Metadata, is_root: bool) -> Result<(), Failure> {
        let content = if metadata.is_file() {
            check_readable(path, metadata)?;
            Content::File(metadata.len())
        } else if metadata.is_dir() {
            Content::Directory
        } else if metadata.is_symlink() {
            let target = fs::read_link(path).map_err(|error| unreadable(path, &error))?;
            let target = target.to_str().ok_or_else(|| refused(path, "the link's target is not valid UTF-8"))?;
            Content::Link(target.replace(std::path::MAIN_SEPARATOR, "/"))
        } else if is_root {
            return Err(Failure::Usage(format!(
                "{0} is not a regular file: send its content with `causeway send - < {0}`",
                path.display()
            )));
        } else {
            return Err(refused(path, "not a regular file, directory or symbolic link"));
        };
        let entry = Entry { path: name, content, mode: platform::mode(metadata), modified_ns: modified_ns(metadata) };
        self.manifest.push(entry).map_err(|why| match why {
            ManifestError::Duplicate => Failure::Usage(format!("{}: {why}: send their parent directory", path.display())),
            why => refused(path, why),
        })?;
        self.listed.push(Listed { path: path.to_owned(), is_root, stamp: Stamp::of(metadata), end: self.manifest.bytes() });
        Ok(())
    }

    pub(super) const fn len(&self) -> u64 {
        self.manifest.bytes()
    }

    pub(super) fn entries(&self) -> &[Entry] {
        self.manifest.entries()
    }

    pub(super) fn is_single_file(&self) -> bool {
        matches!(self.entries(), [Entry { content: Content::File(_), .. }])
    }

    pub(super) fn offer(&self) -> Offer {
        let first = self.entries().first();
        let mut offer = Offer::new(first.map(|entry| entry.path.clone()).unwrap_or_default(), self.len());
        match first.filter(|_| self.is_single_file()) {
            Some(file) => (offer.mode, offer.modified_ns) = (file.mode, file.modified_ns),
            None => offer.entries = Some(self.listed.len() as u64),
        }
        offer
    }

    /// Fails if anything has changed since the scan.
    pub(super) fn check(&self) -> Result<(), Failure> {
        let is_unchanged = |listed: &&Listed| {
            let metadata = if listed.is_root { listed.path.metadata() } else { listed.path.symlink_metadata() };
            metadata.is_ok_and(|metadata| Stamp::of(&metadata) == listed.stamp)
        };
        // In reverse, so that a file is named rather than its directory.
        self.listed.iter().rev().find(|listed| !is_unchanged(listed)).map_or(Ok(()), |listed| Err(changed(&listed.path)))
    }

    /// Returns `len_max` bytes from `offset`, across files, or all that are left.
    pub(super) fn read_at(&mut self, mut offset: u64, len_max: usize) -> Result<Vec<u8>, Failure> {
        let mut chunk = Vec::with_capacity(len_max);
        while chunk.len() < len_max && offset < self.len() {
            let index = self.listed.partition_point(|listed| listed.end <= offset);
            let Listed { path, end, stamp: Stamp(file_len, ..), .. } = &self.listed[index];
            let mut file = match self.open.take() {
                Some((open, file, position)) if (open, position) == (index, offset) => file,
                _ => open_at(path, file_len - (end - offset)).map_err(|error| file_failure(path, error))?,
            };
            let wanted = (end - offset).min((len_max - chunk.len()) as u64);
            let read = (&mut file).take(wanted).read_to_end(&mut chunk).map_err(|error| file_failure(path, error))?;
            if read as u64 != wanted {
                return Err(changed(path));
            }
            offset += wanted;
            self.open = Some((index, file, offset));
        }
        Ok(chunk)
    }
}

fn open_at(path: &Path, offset: u64) -> io::Result<File> {
    let mut file = File::open(path)?;
    if offset > 0 {
        file.seek(SeekFrom::Start(offset))?;
    }
    Ok(file)
}

/// Finds unreadable files before a code is printed, and those of `/proc`, which claim to be empty.
fn check_readable(path: &Path, metadata: &Metadata) -> Result<(), Failure> {
    let mut file = File::open(path).map_err(|error| unreadable(path, &error))?;
    if metadata.len() == 0 && file.read(&mut [0]).map_err(|error| unreadable(path, &error))? > 0 {
        return Err(Failure::Usage(format!(
            "{0} does not report its size: send its content with `causeway send - < {0}`",
            path.display()
        )));
    }
    Ok(())
}

/// `.` and `..` are named after the directory that they stand for.
fn root_name(root: &Path) -> Result<String, Failure> {
    let resolved = if root.file_name().is_some() { Ok(root.to_owned()) } else { root.canonicalize() };
    let resolved = resolved.map_err(|error| unreadable(root, &error))?;
    Ok(resolved.file_name().ok_or_else(|| refused(root, "the root directory has no name"))?.to_string_lossy().into_owned())
}

fn modified_ns(metadata: &Metadata) -> Option<i64> {
    match metadata.modified().ok()?.duration_since(UNIX_EPOCH) {
        Ok(after) => i64::try_from(after.as_nanos()).ok(),
        Err(before) => i64::try_from(before.duration().as_nanos()).ok().map(|ns| -ns),
    }
}

fn unreadable(path: &Path, error: &io::Error) -> Failure {
    match error.kind() {
        io::ErrorKind::NotFound => Failure::NotFound(format!("{}: {error}", path.display())),
        _ => file_failure(path, error),
    }
}

fn refused(path: &Path, why: impl std::fmt::Display) -> Failure {
    Failure::Usage(format!("{}: {why}: {USE_ARCHIVE}", path.display()))
}

fn changed(path: &Path) -> Failure {
    file_failure(path, "the file has changed: send it again")
}
