//! File and directory operations that survive a power cut.

use std::fs;
use std::io::{self, Write};
use std::path::Path;

use causeway_secret_file::atomic_file::{self, Mode, parent};

use crate::base::platform::on_disk;

/// Replaces a file so that after a crash it holds either the old or the new content: the new file has mode 0600.
///
/// # Errors
/// Any I/O error. The file then keeps its old content.
pub(crate) fn write_durably(path: &Path, content: &[u8]) -> io::Result<()> {
    crate::base::platform::before_write()?;
    on_disk(|| atomic_file::replace(path, content, Mode::Masked(0o600)))
}

pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    on_disk(|| atomic_file::sync_dir(dir))
}

/// Removes a file or a directory tree, if it exists. After a crash, a tree is either intact or gone.
pub(crate) fn remove_durably(path: &Path) -> io::Result<()> {
    if !path.exists() {
        return Ok(());
    }
    if path.is_dir() {
        let doomed = path.with_extension("deleted");
        if doomed.exists() {
            fs::remove_dir_all(&doomed)?;
        }
        fs::rename(path, &doomed)?;
        sync_dir(parent(path))?;
        return fs::remove_dir_all(doomed);
    }
    fs::remove_file(path)?;
    sync_dir(parent(path))
}

/// Fails unless `dir` accepts a write of 256 KiB. Leaves nothing behind.
pub(crate) fn check_space(dir: &Path) -> io::Result<()> {
    crate::base::platform::before_write()?;
    let mut file = tempfile::tempfile_in(dir)?;
    file.write_all(&vec![0xa5; 256 << 10])?;
    on_disk(|| file.sync_all())
}

/// Creates a directory with mode 0700, and any missing parents, and syncs them so that they survive a power cut.
///
/// # Errors
/// Any I/O error.
pub(crate) fn make_dir(dir: &Path) -> io::Result<()> {
    make_dir_and_sync(dir, sync_dir)
}

fn make_dir_and_sync(dir: &Path, mut sync: impl FnMut(&Path) -> io::Result<()>) -> io::Result<()> {
    // Sync the directory itself even if it exists, because a crash may have come between creating and syncing it.
    let missing_above = dir.ancestors().skip(1).take_while(|above| !above.as_os_str().is_empty() && !above.exists());
    let made: Vec<&Path> = std::iter::once(dir).chain(missing_above).collect();
    causeway_secret_file::create_private_dir(dir)?;
    for dir in made {
        match sync(parent(dir)) {
            // A parent that belongs to another user existed before, so it needs no sync.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            synced => synced?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_directory_above_a_new_one_is_synced() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let (a, b, c) = (dir.path().join("a"), dir.path().join("a/b"), dir.path().join("a/b/c"));
        let synced_for = |wanted: &Path| {
            let mut synced = Vec::new();
            let sync = |dir: &Path| {
                synced.push(dir.to_owned());
                Ok(())
            };
            make_dir_and_sync(wanted, sync).expect("made");
            synced
        };
        assert_eq!(synced_for(&c), [b.clone(), a, dir.path().to_owned()]);
        assert!(c.is_dir());
        assert_eq!(synced_for(&c), [b], "a crash may have come before it was synced");
    }
}
