//! Predicts whether the operating system will allow a rename. If it does not expose the information, the rename is assumed to be
//! allowed, and any error appears when it is attempted.

/// Why a file cannot be replaced, although its directory is writable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only Linux reports all of them"))]
pub(super) enum Protection {
    Mounted,
    /// The file is immutable or append-only.
    Immutable,
    /// The file belongs to another user, and is in a sticky directory.
    Sticky,
}

#[cfg(unix)]
pub(super) use unix::*;
#[cfg(windows)]
pub(super) use windows::*;

#[cfg(unix)]
mod unix {
    use std::fs::Metadata;
    use std::io;
    use std::os::unix::fs::MetadataExt;
    use std::path::Path;

    use causeway_secret_file::atomic_file;
    use rustix::fs::{Access, AtFlags, CWD, StatVfsMountFlags, accessat, statvfs};
    use rustix::io::Errno;

    use super::Protection;

    /// Whether entries can be renamed between two directories. Bind mounts of one file system differ only in their mount IDs.
    pub(crate) fn is_same_mount(one: &Path, other: &Path) -> bool {
        match (one.metadata(), other.metadata()) {
            (Ok(first), Ok(second)) => first.dev() == second.dev() && system::mount_id(one) == system::mount_id(other),
            _ => true,
        }
    }

    /// Fails if entries cannot be added to `dir`. With `may_chmod`, the mode of this user's own directory does not matter.
    pub(crate) fn check_writable(dir: &Path, may_chmod: bool) -> io::Result<()> {
        let metadata = dir.metadata()?;
        if statvfs(dir).is_ok_and(|disk| disk.f_flag.contains(StatVfsMountFlags::RDONLY)) {
            return Err(Errno::ROFS.into());
        }
        if system::protection(dir) == Some(Protection::Immutable) {
            return Err(io::Error::other("it is immutable or append-only (see `lsattr -d`)"));
        }
        match accessat(CWD, dir, Access::WRITE_OK | Access::EXEC_OK, AtFlags::EACCESS) {
            Err(Errno::ACCESS) if !(may_chmod && is_own(&metadata)) => Err(Errno::ACCESS.into()),
            _ => Ok(()),
        }
    }

    pub(crate) fn protection(path: &Path, found: &Metadata) -> Option<Protection> {
        let is_shared = |dir: Metadata| is_sticky(&dir) && !is_own(&dir);
        if !is_own(found) && atomic_file::parent(path).metadata().is_ok_and(is_shared) && !system::overrides_owners() {
            return Some(Protection::Sticky);
        }
        system::protection(path)
    }

    pub(crate) fn is_sticky(dir: &Metadata) -> bool {
        dir.mode() & 0o1000 != 0
    }

    fn is_own(found: &Metadata) -> bool {
        found.uid() == rustix::process::geteuid().as_raw()
    }

    #[cfg(target_os = "linux")]
    mod system {
        use rustix::fs::{StatxAttributes, StatxFlags, statx};
        use rustix::thread::{CapabilitySet, capabilities};

        use super::{AtFlags, CWD, Path, Protection};

        pub(super) fn mount_id(dir: &Path) -> u64 {
            statx(CWD, dir, AtFlags::empty(), StatxFlags::MNT_ID).map_or(0, |found| found.stx_mnt_id)
        }

        pub(super) fn protection(path: &Path) -> Option<Protection> {
            let attributes = statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty()).ok()?.stx_attributes;
            if attributes.intersects(StatxAttributes::IMMUTABLE | StatxAttributes::APPEND) {
                return Some(Protection::Immutable);
            }
            attributes.contains(StatxAttributes::MOUNT_ROOT).then_some(Protection::Mounted)
        }

        pub(super) fn overrides_owners() -> bool {
            capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::FOWNER))
        }
    }

    #[cfg(not(target_os = "linux"))]
    mod system {
        use super::{Path, Protection};

        pub(super) const fn mount_id(_: &Path) -> u64 {
            0
        }

        pub(super) const fn protection(_: &Path) -> Option<Protection> {
            None
        }

        pub(super) fn overrides_owners() -> bool {
            rustix::process::geteuid().is_root()
        }
    }
}

#[cfg(windows)]
mod windows {
    use std::fs::Metadata;
    use std::io;
    use std::path::Path;

    use super::Protection;

    pub(crate) const fn is_same_mount(_: &Path, _: &Path) -> bool {
        true
    }

    pub(crate) fn check_writable(dir: &Path, _: bool) -> io::Result<()> {
        dir.metadata().map(drop)
    }

    pub(crate) const fn protection(_: &Path, _: &Metadata) -> Option<Protection> {
        None
    }

    pub(crate) const fn is_sticky(_: &Metadata) -> bool {
        false
    }
}
