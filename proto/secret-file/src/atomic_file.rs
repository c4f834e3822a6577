//! Atomic, durable file writes: readers see the old content or the new, also after a crash or power loss.
//!
//! The content is staged in a temporary file beside its target, synced and renamed. A crash leaves that file behind, and
//! the next write to the same directory removes it. Writers hold their temporary files open and locked, so any number of
//! threads and processes may write to one directory.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

/// The start of the name of every temporary file.
const PREFIX: &str = ".causeway-tmp-";

/// Maximum attempts to create a temporary file. Another writer's cleanup can remove it between its creation and its locking.
const ATTEMPTS_MAX: usize = 100;

/// The permission bits of a new file. Ignored on Windows.
#[derive(Debug, Clone, Copy)]
pub enum Mode {
    /// These bits, less the umask.
    Masked(u32),
    /// These bits, regardless of the umask.
    Exact(u32),
}

/// Creates or replaces the regular file at `path`. A symbolic link of this user or of root is followed, and stays.
///
/// # Errors
/// [`io::ErrorKind::InvalidInput`] if anything else is there, or any I/O error.
pub fn replace(path: &Path, content: &[u8], mode: Mode) -> io::Result<()> {
    replace_with(path, mode, |file| file.write_all(content))
}

/// As [`replace`], for content that is too large to hold in memory.
///
/// # Errors
/// As [`replace`], or that of `write`.
#[doc(hidden)]
pub fn replace_with<T>(path: &Path, mode: Mode, write: impl FnOnce(&mut File) -> io::Result<T>) -> io::Result<T> {
    let path = &replaceable(path)?;
    let (file, result) = write_beside(path, mode, write)?;
    file.persist(path)?;
    sync_dir(parent(path))?;
    Ok(result)
}

/// Creates `path`.
///
/// # Errors
/// [`io::ErrorKind::AlreadyExists`] if it exists, or any other I/O error.
pub fn create(path: &Path, content: &[u8], mode: Mode) -> io::Result<()> {
    let (file, ()) = write_beside(path, mode, |file| file.write_all(content))?;
    file.persist_noclobber(path)?;
    sync_dir(parent(path))
}

/// Renames a file within its directory.
///
/// # Errors
/// Any I/O error.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_dir(parent(to))
}

/// Makes the entries of a directory durable. Does nothing on Windows, which cannot sync a directory.
///
/// # Errors
/// Any I/O error.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    if cfg!(unix) { File::open(dir)?.sync_all() } else { Ok(()) }
}

/// Returns the directory that contains `path`.
#[must_use]
pub fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Returns the file that [`replace`] would write for `path`, which need not exist.
///
/// # Errors
/// As [`replace`].
pub fn replaceable(path: &Path) -> io::Result<PathBuf> {
    // Let the kernel resolve the whole path first: it detects symbolic link loops, and resolves the special links in /proc.
    let ends_well = path.metadata().map_or_else(|error| error.kind() == io::ErrorKind::NotFound, |target| target.is_file());
    let mut path = path.to_owned();
    let why = loop {
        match path.symlink_metadata() {
            Ok(link) if link.is_symlink() && !platform::is_trusted(&link) => break "it is another user's symbolic link",
            Ok(link) if link.is_symlink() && ends_well => path = parent(&path).join(path.read_link()?),
            Ok(found) if !found.is_file() => break "it is not a regular file",
            _ => return Ok(path),
        }
    };
    Err(io::Error::new(io::ErrorKind::InvalidInput, format!("{why}, so it is not replaced")))
}

/// Writes and syncs a temporary file in the directory of `path`.
fn write_beside<T>(path: &Path, mode: Mode, write: impl FnOnce(&mut File) -> io::Result<T>) -> io::Result<(NamedTempFile, T)> {
    let mut file = stage(parent(path), mode)?;
    let result = write(file.as_file_mut())?;
    file.as_file().sync_all()?;
    Ok((file, result))
}

fn stage(dir: &Path, mode: Mode) -> io::Result<NamedTempFile> {
    remove_abandoned(dir);
    for _ in 0..ATTEMPTS_MAX {
        let file = platform::create(dir, mode)?;
        if platform::claim(&file) {
            return Ok(file);
        }
    }
    Err(io::Error::other(format!("failed to lock a temporary file in {}", dir.display())))
}

/// Removes the temporary files of writers that have crashed. Errors are ignored: they must not fail the write.
fn remove_abandoned(dir: &Path) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let is_temporary = entry.file_name().to_str().is_some_and(|name| name.starts_with(PREFIX));
        if is_temporary && entry.file_type().is_ok_and(|kind| kind.is_file()) {
            drop(platform::remove_unless_claimed(&entry.path()));
        }
    }
}

#[cfg(unix)]
mod platform {
    use std::fs::{Permissions, TryLockError};
    use std::os::unix::fs::{MetadataExt, PermissionsExt};

    use rustix::fs::OFlags;

    use super::{File, Mode, NamedTempFile, PREFIX, Path, fs, io};

    pub(super) fn create(dir: &Path, mode: Mode) -> io::Result<NamedTempFile> {
        let (Mode::Masked(bits) | Mode::Exact(bits)) = mode;
        let permissions = Permissions::from_mode(bits & 0o777);
        let file = tempfile::Builder::new().prefix(PREFIX).permissions(permissions.clone()).tempfile_in(dir)?;
        if matches!(mode, Mode::Exact(_)) {
            file.as_file().set_permissions(permissions)?;
        }
        Ok(file)
    }

    /// Whether a symbolic link belongs to this user or root. Following another user's link would let that user make this process
    /// replace any file.
    pub(super) fn is_trusted(link: &fs::Metadata) -> bool {
        [0, rustix::process::geteuid().as_raw()].contains(&link.uid())
    }

    /// Locks a new file until it is closed. Returns false if another writer has removed it, or is about to.
    pub(super) fn claim(file: &NamedTempFile) -> bool {
        match file.as_file().try_lock() {
            Ok(()) => file.path().exists(),
            Err(TryLockError::WouldBlock) => false,
            // The file system has no locks. That is safe, because `remove_unless_claimed` cannot lock the file either.
            Err(TryLockError::Error(_)) => true,
        }
    }

    pub(super) fn remove_unless_claimed(path: &Path) -> io::Result<()> {
        // In a shared directory, another user could have replaced the file with a link or a FIFO.
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::open(path, flags, rustix::fs::Mode::empty())?);
        // Held during the removal, so that a concurrent `claim` fails.
        file.try_lock_shared()?;
        fs::remove_file(path)
    }
}

#[cfg(windows)]
mod platform {
    use std::os::windows::fs::OpenOptionsExt;

    use super::{File, Mode, NamedTempFile, PREFIX, Path, fs, io};

    pub(super) fn create(dir: &Path, _: Mode) -> io::Result<NamedTempFile> {
        tempfile::Builder::new().prefix(PREFIX).tempfile_in(dir)
    }

    /// Every symbolic link is trusted on Windows, where creating one requires a privilege.
    pub(super) const fn is_trusted(_: &fs::Metadata) -> bool {
        true
    }

    /// On Windows the open handle already protects the file from removal. A lock would be mandatory, and would make the first
    /// readers of the renamed file fail.
    pub(super) const fn claim(_: &NamedTempFile) -> bool {
        true
    }

    pub(super) fn remove_unless_claimed(path: &Path) -> io::Result<()> {
        // An open without sharing fails while any other handle exists.
        drop(File::options().read(true).share_mode(0).open(path)?);
        fs::remove_file(path)
    }
}

#[cfg(all(test, unix))]
mod tests {
    #![allow(clippy::disallowed_methods, reason = "tests read their own files")]

    use std::os::unix::fs::{PermissionsExt, lchown, symlink};

    use super::*;

    const PRIVATE: Mode = Mode::Masked(0o600);

    fn entries(dir: &Path) -> usize {
        fs::read_dir(dir).expect("a directory").count()
    }

    fn content_and_mode(path: &Path) -> (Vec<u8>, u32) {
        (fs::read(path).expect("a file"), fs::metadata(path).expect("a file").permissions().mode() & 0o777)
    }

    #[test]
    fn only_replace_overwrites_content_and_mode() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("key");
        create(&path, b"public and longer", Mode::Exact(0o666)).expect("created");
        assert_eq!(create(&path, b"other", PRIVATE).expect_err("it exists").kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(content_and_mode(&path), (b"public and longer".to_vec(), 0o666));
        replace(&path, b"secret", PRIVATE).expect("replaced");
        assert_eq!(content_and_mode(&path), (b"secret".to_vec(), 0o600));
        assert_eq!(entries(dir.path()), 1);
    }

    #[test]
    fn only_own_links_to_a_file_or_to_nothing_are_followed() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let link = |name: &str, target: &str| symlink(target, dir.path().join(name)).map(|()| dir.path().join(name));
        let (inner, outer) = (link("inner", "file")?, link("outer", "inner")?);
        for content in ["created", "replaced"] {
            replace(&outer, content.as_bytes(), PRIVATE)?;
            assert!(outer.is_symlink() && fs::read_to_string(dir.path().join("file"))? == content);
        }
        let mut refused = vec![link("loop", "loop")?, link("directory", ".")?];
        // Only root can change the owner of a link.
        refused.extend(lchown(inner, Some(64_123), None).ok().map(|()| outer));
        for path in refused {
            assert_eq!(replace(&path, b"", PRIVATE).map_err(|error| error.kind()), Err(io::ErrorKind::InvalidInput));
        }
        Ok(())
    }

    #[test]
    fn a_failed_write_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("directory");
        fs::create_dir(&path).expect("created");
        replace(&path, b"secret", PRIVATE).expect_err("a directory is in the way");
        assert_eq!(entries(dir.path()), 1);
    }

    #[test]
    fn a_write_removes_the_temporary_files_of_crashed_writers_only() {
        let dir = tempfile::tempdir().expect("a directory");
        let foreign = NamedTempFile::new_in(&dir).expect("another program's file").into_temp_path();
        let running = stage(dir.path(), PRIVATE).expect("staged");
        let (handle, crashed) = stage(dir.path(), PRIVATE).expect("staged").keep().expect("kept");
        drop(handle);
        assert!(crashed.exists());

        replace(&dir.path().join("key"), b"secret", PRIVATE).expect("written");
        assert!(!crashed.exists() && foreign.exists());
        running.persist(dir.path().join("other")).expect("the running writer finishes");
        assert_eq!(entries(dir.path()), 3);
    }

    #[test]
    fn a_file_removed_before_it_is_locked_is_not_claimed() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = platform::create(dir.path(), PRIVATE).expect("created");
        remove_abandoned(dir.path());
        assert!(!platform::claim(&file));
    }

    #[test]
    fn concurrent_writers_all_succeed() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = &dir.path().join("key");
        std::thread::scope(|scope| {
            for byte in 0..4 {
                scope.spawn(move || (0..25).for_each(|_| replace(path, &[byte; 64], PRIVATE).expect("written")));
            }
        });
        let content = fs::read(path).expect("a file");
        assert_eq!(content, [content[0]; 64]);
        assert_eq!(entries(dir.path()), 1);
    }
}
