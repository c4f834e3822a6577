//! A marker file that lets a quickly restarted process serve without first querying the fleet, which takes four round trips.
//!
//! Those queries detect a clone, a restored disk or a wrong clock. The previous process has already ruled these out if it used
//! the same directory a moment ago.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use causeway_proto::id::Epoch;
use causeway_secret_file::input;

const FILE: &str = "restart";
const VERSION: u32 = 1;
/// The maximum age of a valid marker. No machine can boot from an image of the disk this quickly, so a marker in such a clone has
/// expired.
const AGE_MAX: Duration = Duration::from_secs(3);

/// The marker's contents. They include the directory's inode, which differs in a copy.
fn content(data_dir: &Path, next_epoch: u64) -> io::Result<String> {
    let dir = data_dir.metadata()?;
    Ok(format!("{VERSION} {next_epoch} {} {}\n", dir.dev(), dir.ino()))
}

/// Writes the marker. It is not synced to disk, because it would have expired after a power cut anyway.
pub(crate) fn write(data_dir: &Path, exiting: Epoch) -> io::Result<()> {
    fs::write(data_dir.join(FILE), content(data_dir, exiting.0 + 1)?)
}

/// Removes the marker, and returns whether it was meant for this process.
pub(crate) fn take(data_dir: &Path, starting: Epoch) -> io::Result<bool> {
    let file = data_dir.join(FILE);
    let age = file.metadata()?.modified()?.elapsed();
    let found = input::read_string(&file)?;
    fs::remove_file(&file)?;
    Ok(age.is_ok_and(|age| age < AGE_MAX) && found == content(data_dir, starting.0)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_marker_counts_once_for_the_next_process_in_the_same_directory() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let copy = tempfile::tempdir()?;
        let file = dir.path().join(FILE);
        write(dir.path(), Epoch(4))?;
        fs::copy(&file, copy.path().join(FILE))?;
        assert!(!take(copy.path(), Epoch(5))?);
        assert!(take(dir.path(), Epoch(5))?);
        assert!(take(dir.path(), Epoch(5)).is_err());

        write(dir.path(), Epoch(4))?;
        assert!(!take(dir.path(), Epoch(6))?, "an older release has run since");
        write(dir.path(), Epoch(4))?;
        fs::File::open(&file)?.set_modified(file.metadata()?.modified()? - AGE_MAX)?;
        assert!(!take(dir.path(), Epoch(5))?);
        Ok(())
    }
}
