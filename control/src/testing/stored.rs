//! Test fixtures: the data directories that earlier releases wrote, which are kept in `control/tests/stored`.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// The releases whose data is kept, oldest first.
pub const RELEASES: [&str; 7] = ["0.1.0", "0.1.0+1405f52", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0"];

/// What a release wrote: `data/`, its mesh key, and what `causeway` reported about the fleet.
#[must_use]
pub fn dir(release: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/stored").join(release)
}

/// A file of the first release.
#[must_use]
pub fn file(name: &str) -> PathBuf {
    dir(RELEASES[0]).join(name)
}

/// Copies the data directory of the first release to `to`.
///
/// # Errors
/// Any I/O error.
pub fn copy_data_dir(to: &Path) -> io::Result<()> {
    copy(&file("data"), to)
}

/// Copies a directory, and restricts secret files to their owner, because version control does not preserve permissions.
///
/// # Errors
/// Any I/O error.
pub fn copy(from: &Path, to: &Path) -> io::Result<()> {
    if from.is_file() {
        fs::copy(from, to)?;
        return fs::set_permissions(to, fs::Permissions::from_mode(0o600));
    }
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        copy(&entry.path(), &to.join(entry.file_name()))?;
    }
    Ok(())
}
