//! Replaces files while keeping their owner and permissions, and restores them after a failure.

use std::fs::Metadata;
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::Context;
use causeway_secret_file::atomic_file;
use rustix::fs::{XattrFlags, fsetxattr, lgetxattr};

use super::{STATE_LEN_MAX, link_file};
use crate::base::files::remove_file;

/// Besides the owner and the mode, these decide who may read a file.
const ACCESS_ATTRIBUTES: [&str; 2] = ["system.posix_acl_access", "security.selinux"];

/// A file as it was, or its absence.
pub(super) struct Snapshot {
    file: PathBuf,
    old: Option<(Vec<u8>, Metadata)>,
}

impl Snapshot {
    pub(super) fn take(file: &Path) -> anyhow::Result<Self> {
        let old = match link_file::read_regular(file, STATE_LEN_MAX) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            read => Some((read.with_context(|| format!("failed to read {}", file.display()))?, file.symlink_metadata()?)),
        };
        Ok(Self { file: file.to_owned(), old })
    }

    /// Restores the file, including its modification time. Otherwise it would look like a pending edit.
    pub(super) fn restore(&self) -> anyhow::Result<()> {
        match &self.old {
            Some((content, metadata)) => write(&self.file, content, metadata, metadata.modified()?),
            None => remove_file(&self.file),
        }
    }
}

/// Replaces `file` atomically, with the owner and mode of `like`.
pub(super) fn write(file: &Path, content: &[u8], like: &Metadata, modified: SystemTime) -> anyhow::Result<()> {
    let replace = || {
        let dir = atomic_file::parent(file);
        let mut new = tempfile::NamedTempFile::new_in(dir)?;
        new.write_all(content)?;
        fchown(&new, Some(like.uid()), Some(like.gid()))?;
        new.as_file().set_permissions(PermissionsExt::from_mode(like.mode() & 0o777))?;
        for name in ACCESS_ATTRIBUTES {
            let mut value = [0; 4096];
            if let Ok(len) = lgetxattr(file, name, &mut value) {
                fsetxattr(&new, name, &value[..len], XattrFlags::empty())?;
            }
        }
        new.as_file().set_modified(modified)?;
        new.as_file().sync_all()?;
        new.persist(file)?;
        atomic_file::sync_dir(dir)
    };
    replace().with_context(|| format!("failed to write {}", file.display()))
}
