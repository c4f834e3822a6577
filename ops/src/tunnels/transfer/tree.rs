//! The files and directories that are sent: their manifest, their contents, and whether they have changed.

use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use causeway_proto::transfer::Offer;
use causeway_proto::transfer::manifest::{Content, Entry, Manifest, ManifestError};
use causeway_secret_file::input;
use walkdir::WalkDir;

use super::exclude::Excludes;
use super::notice::{Notice, Notices};
use super::{file_failure, shown};
use crate::base::failure::Failure;
use crate::base::{platform, quote};

const USE_ARCHIVE: &str = "send an archive instead, as in `tar c DIRECTORY | causeway send -`";
const CHANGED: &str = "the file has changed since the transfer began";

/// A part of the content.
pub(super) enum Piece {
    /// Empty at the end.
    Data(Vec<u8>),
    /// The receiver already has this many bytes of the next file.
    Kept(u64),
    /// The last `len` bytes of a file cannot be sent.
    Skipped { len: u64, file: String, why: String },
}

impl Piece {
    pub(super) const fn len(&self) -> u64 {
        match self {
            Self::Data(data) => data.len() as u64,
            Self::Kept(len) | Self::Skipped { len, .. } => *len,
        }
    }
}

/// The metadata that differs after a file has changed.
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
    /// Whether the user named this path. If so, a symbolic link is followed.
    is_root: bool,
    stamp: Stamp,
    /// The offset in the transfer at which its content ends.
    end: u64,
    /// Why its content could not be read.
    failure: Option<String>,
}

impl Listed {
    fn is_unchanged(&self) -> bool {
        let metadata = if self.is_root { self.path.metadata() } else { self.path.symlink_metadata() };
        metadata.is_ok_and(|metadata| Stamp::of(&metadata) == self.stamp)
    }
}

#[derive(Default)]
pub(super) struct Tree {
    roots: Vec<PathBuf>,
    pub(super) excludes: Excludes,
    manifest: Manifest,
    listed: Vec<Listed>,
    /// The notices from the scan.
    pub(super) notices: Notices,
    /// The file being read: its index, its handle, and the transfer offset of its next byte.
    open: Option<(usize, File, u64)>,
}

impl Tree {
    /// Fails for a root that cannot be sent. Entries below the roots are skipped instead.
    pub(super) fn scan(roots: &[PathBuf], excludes: Excludes) -> Result<Self, Failure> {
        let mut tree = Self { roots: roots.to_vec(), excludes, ..Self::default() };
        roots.iter().try_for_each(|root| tree.scan_root(root))?;
        if tree.listed.is_empty() { Err(Failure::Usage("--exclude leaves nothing to send".to_owned())) } else { Ok(tree) }
    }

    fn scan_root(&mut self, root: &Path) -> Result<(), Failure> {
        let metadata = root.metadata().map_err(|error| unreadable(root, &error))?;
        let name = root_name(root)?;
        // `--exclude target` means a directory inside, even if the only root has that name too.
        if (self.roots.len() > 1 || !metadata.is_dir()) && self.excludes.matches(&name, root, metadata.is_dir()) {
            self.notices.insert(Notice::Excluded { file: name });
            return Ok(());
        }
        let content = content_of(root, &metadata).map_err(|error| unreadable(root, &error))?;
        self.add(root, &name, content, &metadata).map_err(|why| refused(root, why))?;

        let entry_path = |path: &Path| {
            path.strip_prefix(root)
                .unwrap_or(path)
                .iter()
                .fold(name.clone(), |parent, part| format!("{parent}/{}", utf8_name(part)))
        };
        let mut walk = WalkDir::new(root).min_depth(1).sort_by_file_name().into_iter();
        while let Some(found) = walk.next() {
            let notice = match found {
                Ok(found) => {
                    let Some(notice) = self.visit(&found, entry_path(found.path()))? else { continue };
                    if found.file_type().is_dir() {
                        walk.skip_current_dir();
                    }
                    notice
                }
                Err(error) => Notice::skipped(&entry_path(error.path().unwrap_or(root)), crate::base::failure::innermost(&error)),
            };
            self.notices.insert(notice);
        }
        Ok(())
    }

    /// Returns why the entry is left out, if it is.
    fn visit(&mut self, found: &walkdir::DirEntry, file: String) -> Result<Option<Notice>, Failure> {
        let path = found.path();
        if self.excludes.matches(&file, path, found.file_type().is_dir()) {
            return Ok(Some(Notice::Excluded { file }));
        }
        match path.symlink_metadata().and_then(|metadata| Ok(self.add(path, &file, content_of(path, &metadata)?, &metadata))) {
            Ok(Ok(())) => Ok(None),
            Ok(Err(why @ ManifestError::TooLarge)) => Err(refused(path, why)),
            Ok(Err(why)) => Ok(Some(Notice::skipped(&file, why))),
            Err(why) => Ok(Some(Notice::skipped(&file, why))),
        }
    }

    fn add(&mut self, path: &Path, name: &str, content: Content, metadata: &Metadata) -> Result<(), ManifestError> {
        self.manifest.push(Entry {
            path: name.to_owned(),
            content,
            mode: platform::mode(metadata),
            modified_ns: modified_ns(metadata),
        })?;
        if let Some(original) = path.file_name().filter(|original| original.to_str().is_none()) {
            let file = format!("{}{}", name.trim_end_matches(|c| c != '/'), original.display());
            self.notices.insert(Notice::Renamed { file, to: name.to_owned(), why: "the name is not valid UTF-8".to_owned() });
        }
        let (is_root, stamp, end) = (!name.contains('/'), Stamp::of(metadata), self.manifest.bytes());
        self.listed.push(Listed { path: path.to_owned(), is_root, stamp, end, failure: None });
        Ok(())
    }

    /// Scans the sources again if anything has changed while the sender waited for its first receiver.
    pub(super) fn refresh(&mut self) -> Result<(), Failure> {
        if !self.is_single_file() && !self.listed.iter().all(Listed::is_unchanged) {
            *self = Self::scan(&self.roots, self.excludes.clone())?;
        }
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

    /// Where the content of the entry `index` lies in the transfer.
    pub(super) fn range(&self, index: usize) -> Option<Range<u64>> {
        self.listed.get(index).map(|listed| listed.end - self.entries()[index].bytes()..listed.end)
    }

    /// Returns the notices for the receiver: entries that were renamed, skipped or changed so far. A directory never counts as
    /// changed, because any temporary file would change it.
    pub(super) fn check(&self) -> Notices {
        let changes = self.entries().iter().zip(&self.listed).filter_map(|(entry, listed)| match &listed.failure {
            Some(why) => Some(Notice::skipped(&entry.path, why)),
            None if entry.content == Content::Directory || listed.is_unchanged() => None,
            None => Some(Notice::Changed { file: entry.path.clone() }),
        });
        self.notices.iter().filter(|notice| !matches!(notice, Notice::Excluded { .. })).cloned().chain(changes).collect()
    }

    /// Returns up to `len_max` bytes from `offset`, across files. The bytes are always as they were at the scan: the rest of a
    /// file that has changed since is skipped.
    pub(super) fn read_at(&mut self, mut offset: u64, len_max: usize) -> Piece {
        let mut chunk = Vec::with_capacity(len_max);
        while chunk.len() < len_max && offset < self.len() {
            let index = self.listed.partition_point(|listed| listed.end <= offset);
            let (left, before) = (self.listed[index].end - offset, chunk.len());
            match &self.listed[index].failure {
                Some(_) if before > 0 => break,
                Some(why) => return Piece::Skipped { len: left, file: self.entries()[index].path.clone(), why: why.clone() },
                None => {}
            }
            if let Err(error) = self.read_file(index, offset, left.min((len_max - before) as u64), &mut chunk) {
                chunk.truncate(before);
                self.listed[index].failure = Some(error.to_string());
            }
            offset += (chunk.len() - before) as u64;
        }
        Piece::Data(chunk)
    }

    fn read_file(&mut self, index: usize, offset: u64, len: u64, chunk: &mut Vec<u8>) -> io::Result<()> {
        let listed = &self.listed[index];
        let mut file = match self.open.take() {
            Some((open, file, position)) if (open, position) == (index, offset) => file,
            // Check before opening, because opening would block if the file has been replaced by a named pipe.
            _ if !listed.is_unchanged() => return Err(io::Error::other(CHANGED)),
            _ => open_at(&listed.path, listed.stamp.0 - (listed.end - offset))?,
        };
        if input::read_part(&mut file, len, chunk)? as u64 != len || Stamp::of(&file.metadata()?) != listed.stamp {
            return Err(io::Error::other(CHANGED));
        }
        self.open = Some((index, file, offset + len));
        Ok(())
    }
}

fn open_at(path: &Path, offset: u64) -> io::Result<File> {
    let mut file = File::open(path)?;
    if offset > 0 {
        file.seek(SeekFrom::Start(offset))?;
    }
    Ok(file)
}

/// Classifies an entry. Also detects unreadable files before a code is printed, and those of `/proc`, which claim to be
/// empty.
fn content_of(path: &Path, metadata: &Metadata) -> io::Result<Content> {
    let unsupported = |why: &str| io::Error::new(io::ErrorKind::Unsupported, why);
    if metadata.is_dir() {
        Ok(Content::Directory)
    } else if metadata.is_symlink() {
        let target = fs::read_link(path)?;
        let target = target.to_str().ok_or_else(|| unsupported("the link's target is not valid UTF-8"))?;
        Ok(Content::Link(target.replace(std::path::MAIN_SEPARATOR, "/")))
    } else if !metadata.is_file() {
        Err(unsupported("it is not a regular file"))
    } else if File::open(path).and_then(|mut file| Ok(metadata.len() == 0 && file.read(&mut [0])? > 0))? {
        Err(unsupported("it does not report its size"))
    } else {
        Ok(Content::File(metadata.len()))
    }
}

/// Writes each invalid byte as `%XX`.
fn utf8_name(name: &OsStr) -> String {
    let mut text = String::new();
    for chunk in name.as_encoded_bytes().utf8_chunks() {
        text += chunk.valid();
        text.extend(chunk.invalid().iter().map(|byte| format!("%{byte:02X}")));
    }
    text
}

/// `.` and `..` are named after the directory that they stand for.
fn root_name(root: &Path) -> Result<String, Failure> {
    let resolved = if root.file_name().is_some() { Ok(root.to_owned()) } else { root.canonicalize() };
    let resolved = resolved.map_err(|error| unreadable(root, &error))?;
    resolved.file_name().map(utf8_name).ok_or_else(|| Failure::Usage(format!("the root directory has no name: {USE_ARCHIVE}")))
}

fn modified_ns(metadata: &Metadata) -> Option<i64> {
    match metadata.modified().ok()?.duration_since(UNIX_EPOCH) {
        Ok(after) => i64::try_from(after.as_nanos()).ok(),
        Err(before) => i64::try_from(before.duration().as_nanos()).ok().map(|ns| -ns),
    }
}

fn unreadable(path: &Path, error: &io::Error) -> Failure {
    match error.kind() {
        io::ErrorKind::NotFound => Failure::NotFound(format!("{}: {error}", shown(path))),
        io::ErrorKind::Unsupported => {
            Failure::Usage(format!("{}: {error}: send its content with `causeway send - < {}`", shown(path), quote::path(path)))
        }
        _ => file_failure(path, error),
    }
}

fn refused(path: &Path, why: ManifestError) -> Failure {
    let advice = if why == ManifestError::Duplicate { "send their parent directory" } else { USE_ARCHIVE };
    Failure::Usage(format!("{}: {why}: {advice}", shown(path)))
}
