//! Atomic, durable file writes: readers see the old content or the new, also after a crash or power loss.

use std::fs;
use std::io::{self, Write};
use std::path::Path;

use tempfile::NamedTempFile;

use crate::platform;

/// Creates or replaces `path`. The umask applies to `mode`.
pub(crate) fn replace(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    staged(path, content, mode)?.persist(path)?;
    sync_directory_of(path)
}

/// As [`replace`], for a file that another user reads: the umask does not apply.
pub(crate) fn replace_for_others(path: &Path, content: &[u8]) -> io::Result<()> {
    const MODE: u32 = 0o644;
    let file = staged(path, content, MODE)?;
    if let Some(permissions) = platform::permissions(MODE) {
        file.as_file().set_permissions(permissions)?;
    }
    file.persist(path)?;
    sync_directory_of(path)
}

/// Creates `path`, and fails with [`io::ErrorKind::AlreadyExists`] if it exists.
pub(crate) fn create(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    staged(path, content, mode)?.persist_noclobber(path)?;
    sync_directory_of(path)
}

/// Renames a file within its directory.
pub(crate) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_directory_of(to)
}

fn staged(path: &Path, content: &[u8], mode: u32) -> io::Result<NamedTempFile> {
    let mut builder = tempfile::Builder::new();
    if let Some(permissions) = platform::permissions(mode) {
        builder.permissions(permissions);
    }
    let mut file = builder.tempfile_in(platform::parent(path))?;
    file.write_all(content)?;
    file.as_file().sync_all()?;
    Ok(file)
}

fn sync_directory_of(path: &Path) -> io::Result<()> {
    platform::sync_dir(platform::parent(path))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn only_replace_overwrites_and_no_temporary_file_is_left() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("key");
        create(&path, b"old", 0o644).expect("created");
        assert_eq!(create(&path, b"other", 0o644).expect_err("it exists").kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read(&path).expect("read"), b"old");
        replace(&path, b"new", 0o600).expect("replaced");
        assert_eq!(fs::read(&path).expect("read"), b"new");
        assert_eq!(fs::metadata(&path).expect("there").permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(dir.path()).expect("listed").count(), 1);
    }
}
