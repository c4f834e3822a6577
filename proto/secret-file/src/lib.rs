//! The permissions that a file with a secret must have, [bounded reads](input) and [atomic writes](atomic_file). Internal to
//! Causeway: this crate has no stable API.
//!
//! Only the file's owner and the groups of the process may have access. Group access is allowed because Kubernetes hands
//! Secrets and volumes to an unprivileged pod through its `fsGroup`.
//!
//! Windows has no modes: a file inherits the access list of its directory, which is private inside a user's profile.

pub mod atomic_file;
pub mod input;

use std::fs::{DirBuilder, Metadata};
use std::io;
use std::path::Path;

/// Other users can access a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "is accessible to other users (mode {mode:03o}): restrict it with `chmod 600`, or to mode 440 with a group of this \
     process (in Kubernetes, `defaultMode: 0440` and `fsGroup`)"
)]
pub struct Exposed {
    /// The file's permission bits.
    pub mode: u32,
}

/// Checks the permissions of a secret file.
///
/// # Errors
/// [`Exposed`] if all users have access, or a group that this process is not in.
pub fn check(file: &Metadata) -> Result<(), Exposed> {
    platform::check(file)
}

/// Removes group access from a file that this process owns and that passes [`check`].
///
/// An exposed file stays as it is, so that it is still refused: its secret may have leaked.
pub fn restrict(path: &Path) {
    platform::restrict(path);
}

/// Creates a directory and its missing parents. On Unix, only the owner may enter those that it creates.
///
/// # Errors
/// Any I/O error.
pub fn create_private_dir(path: &Path) -> io::Result<()> {
    let mut builder = DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.recursive(true).create(path)
}

#[cfg(unix)]
mod platform {
    use std::fs::{self, Metadata, Permissions};
    use std::os::unix::fs::{MetadataExt, PermissionsExt};
    use std::path::Path;

    use rustix::process::{getegid, geteuid, getgroups};

    use super::Exposed;

    const GROUP: u32 = 0o070;
    const OTHERS: u32 = 0o007;

    pub(super) fn check(file: &Metadata) -> Result<(), Exposed> {
        let mode = file.mode() & 0o777;
        let is_own_group = || getgroups().into_iter().flatten().chain([getegid()]).any(|group| group.as_raw() == file.gid());
        if mode & OTHERS == 0 && (mode & GROUP == 0 || is_own_group()) { Ok(()) } else { Err(Exposed { mode }) }
    }

    pub(super) fn restrict(path: &Path) {
        let Ok(file) = fs::symlink_metadata(path) else { return };
        if file.is_file() && file.uid() == geteuid().as_raw() && file.mode() & GROUP != 0 && check(&file).is_ok() {
            // Ignore errors: on a read-only file system the mode stays as it is, and `check` accepts it.
            drop(fs::set_permissions(path, Permissions::from_mode(file.mode() & 0o700)));
        }
    }
}

#[cfg(not(unix))]
mod platform {
    use super::{Exposed, Metadata, Path};

    pub(super) const fn check(_: &Metadata) -> Result<(), Exposed> {
        Ok(())
    }

    pub(super) const fn restrict(_: &Path) {}
}

#[cfg(all(test, unix))]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};

    use super::*;

    #[test]
    fn only_the_owner_and_our_groups_may_have_access() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let metadata = || fs::metadata(file.path()).expect("metadata");
        let checked_and_restricted = |mode| {
            fs::set_permissions(file.path(), Permissions::from_mode(mode)).expect("chmod");
            let is_accepted = check(&metadata()).is_ok();
            restrict(file.path());
            (is_accepted, metadata().mode() & 0o777)
        };
        assert_eq!(checked_and_restricted(0o600), (true, 0o600));
        assert_eq!(checked_and_restricted(0o440), (true, 0o400));
        assert_eq!(checked_and_restricted(0o660), (true, 0o600));
        assert_eq!(checked_and_restricted(0o644), (false, 0o644));
        assert_eq!(checked_and_restricted(0o602), (false, 0o602));
        // Only root can give a file to a group that it is not in.
        if chown(file.path(), None, Some(64_123)).is_ok() {
            assert_eq!(checked_and_restricted(0o640), (false, 0o640));
            assert_eq!(checked_and_restricted(0o600), (true, 0o600));
        }
    }
}
