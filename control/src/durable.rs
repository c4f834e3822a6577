//! Files and directories that a power cut does not take away again.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Replaces a file so that after a crash it holds either the old or the new content: written aside, synced, renamed, directory synced.
///
/// # Errors
/// Any I/O error; the old content stands then.
pub(crate) fn write_durably(path: &Path, content: &[u8]) -> io::Result<()> {
    crate::platform::before_write()?;
    let aside = path.with_extension("tmp");
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&aside)?;
    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(&aside, path)?;
    sync_dir(path.parent().unwrap_or(Path::new(".")))
}

/// Makes a directory, mode 0700, and what is missing above it, so that a power cut takes none of them away again.
///
/// # Errors
/// Any I/O error.
pub(crate) fn make_dir(dir: &Path) -> io::Result<()> {
    make_dir_and_sync(dir, sync_dir)
}

fn make_dir_and_sync(dir: &Path, mut sync: impl FnMut(&Path) -> io::Result<()>) -> io::Result<()> {
    // The directory itself counts although it is there: a crash may have come between making and syncing it.
    let missing_above = dir.ancestors().skip(1).take_while(|above| !above.as_os_str().is_empty() && !above.exists());
    let made: Vec<&Path> = std::iter::once(dir).chain(missing_above).collect();
    let mut builder = fs::DirBuilder::new();
    std::os::unix::fs::DirBuilderExt::mode(builder.recursive(true), 0o700);
    builder.create(dir)?;
    for dir in made {
        let above = dir.parent().filter(|above| !above.as_os_str().is_empty()).unwrap_or(Path::new("."));
        match sync(above) {
            // Somebody else's, such as the parent of a data directory that was made for us: it was there before.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            synced => synced?,
        }
    }
    Ok(())
}

/// Makes renames and new files of a directory durable.
pub(crate) fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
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
