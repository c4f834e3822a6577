//! Files that their owner alone may read, from the first moment on.

use std::fs::{self, DirBuilder, Metadata, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use zeroize::Zeroizing;

use crate::error::ConfigError;

/// What such a file holds, or what `make` makes, which is kept there from now on.
pub(crate) fn load_or_make(path: &Path, make: impl FnOnce() -> Zeroizing<String>) -> Result<Zeroizing<String>, ConfigError> {
    let wrong = |why: String| ConfigError::KeyFile { path: path.to_owned(), why };
    if !path.exists() {
        let made = make();
        match save_new(path, made.as_bytes()) {
            Ok(()) => return Ok(made),
            // Somebody else was faster.
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            Err(error) => return Err(wrong(error.to_string())),
        }
    }
    let metadata = fs::metadata(path).map_err(|error| wrong(error.to_string()))?;
    if let Some(why) = openness(&metadata) {
        return Err(wrong(why));
    }
    fs::read_to_string(path).map(Zeroizing::new).map_err(|error| wrong(error.to_string()))
}

/// Writes a new one; fails if there is such a file.
pub(crate) fn save_new(path: &Path, text: &[u8]) -> io::Result<()> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    if let Some(dir) = dir {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    }
    // Complete before it has its name, so that nobody reads half of it, and linked, so that nobody's is overwritten.
    let unfinished = path.with_added_extension(format!("{}.tmp", std::process::id()));
    let written = write(&unfinished, text).and_then(|()| fs::hard_link(&unfinished, path));
    fs::remove_file(&unfinished).and(written)
}

fn write(path: &Path, text: &[u8]) -> io::Result<()> {
    // What a process of the same id left when it was killed.
    drop(fs::remove_file(path));
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    // Whatever the umask takes away is wanted here.
    file.set_permissions(Permissions::from_mode(0o600))?;
    file.write_all(text)?;
    file.sync_all()
}

/// What is wrong if others may read a file.
pub(crate) fn openness(file: &Metadata) -> Option<String> {
    let mode = file.permissions().mode() & 0o777;
    (mode & 0o077 != 0).then(|| format!("the file is accessible by other users (mode {mode:03o}): expected mode 600"))
}
