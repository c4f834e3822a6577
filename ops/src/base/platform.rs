//! File system operations that differ between Unix and Windows.

use std::fs::{File, Metadata, Permissions};
use std::io;
use std::path::Path;

#[cfg(unix)]
pub(crate) use unix::*;
#[cfg(windows)]
pub(crate) use windows::*;

#[cfg(unix)]
mod unix {
    pub(crate) use std::os::unix::fs::symlink;
    use std::os::unix::fs::{MetadataExt, PermissionsExt};
    use std::sync::LazyLock;

    use rustix::fs::Mode;
    use rustix::process::umask;

    use super::{File, Metadata, Path, Permissions, io};

    /// The permission bits of a file.
    pub(crate) fn mode(metadata: &Metadata) -> Option<u32> {
        Some(metadata.mode() & 0o777)
    }

    /// The permissions with these bits, as far as the umask allows, and never with set-user-ID or the like.
    pub(crate) fn permissions(mode: u32) -> Option<Permissions> {
        // The umask can be read only by setting it.
        static UMASK: LazyLock<Mode> = LazyLock::new(|| {
            let mask = umask(Mode::RWXG | Mode::RWXO);
            umask(mask);
            mask
        });
        Some(Permissions::from_mode(mode & 0o777 & !(u64::from(UMASK.bits()) as u32)))
    }

    /// Gives the owner full use of a file or directory. If that fails, the operation that needs it reports the error.
    pub(crate) fn make_writable(path: &Path, metadata: &Metadata) {
        let mode = metadata.mode() | if metadata.is_dir() { 0o700 } else { 0o600 };
        if mode != metadata.mode() {
            drop(std::fs::set_permissions(path, Permissions::from_mode(mode)));
        }
    }

    /// Gives an open file to the owner of `dir`. It takes a handle rather than a path, because that user could replace the path
    /// with a symbolic link to any other file.
    pub(crate) fn inherit_owner(file: &File, dir: &Path) -> io::Result<()> {
        let dir = dir.metadata()?;
        std::os::unix::fs::fchown(file, Some(dir.uid()), Some(dir.gid()))
    }

    /// A value that changes with any change of a file, even if its modification time was reset.
    pub(crate) fn change_marker(metadata: &Metadata) -> (u64, i64, i64) {
        (metadata.ino(), metadata.ctime(), metadata.ctime_nsec())
    }

    /// The bytes available on the file system of `path`, and the size of its blocks.
    pub(crate) fn free_space(path: &Path) -> Option<(u64, u64)> {
        let disk = rustix::fs::statvfs(path).ok()?;
        // Cap the block size, because ZFS and NFS report far larger blocks than a small file takes.
        Some((disk.f_bavail.saturating_mul(disk.f_frsize), disk.f_frsize.min(4096)))
    }

    /// Opens a directory, to set its attributes.
    pub(crate) fn open_dir(path: &Path) -> io::Result<Option<File>> {
        File::open(path).map(Some)
    }
}

#[cfg(windows)]
mod windows {
    use super::{File, Metadata, Path, Permissions, io};

    /// Creates a symbolic link. Windows requires developer mode or a privilege for this.
    pub(crate) fn symlink(target: impl AsRef<Path>, link: &Path) -> io::Result<()> {
        let target: std::path::PathBuf = target.as_ref().components().collect();
        if link.with_file_name(&target).is_dir() {
            std::os::windows::fs::symlink_dir(target, link)
        } else {
            std::os::windows::fs::symlink_file(target, link)
        }
    }

    pub(crate) const fn mode(_: &Metadata) -> Option<u32> {
        None
    }

    pub(crate) const fn permissions(_: u32) -> Option<Permissions> {
        None
    }

    pub(crate) const fn make_writable(_: &Path, _: &Metadata) {}

    pub(crate) const fn inherit_owner(_: &File, _: &Path) -> io::Result<()> {
        Ok(())
    }

    pub(crate) const fn change_marker(_: &Metadata) -> (u64, i64, i64) {
        (0, 0, 0)
    }

    pub(crate) const fn free_space(_: &Path) -> Option<(u64, u64)> {
        None
    }

    pub(crate) const fn open_dir(_: &Path) -> io::Result<Option<File>> {
        Ok(None)
    }
}
