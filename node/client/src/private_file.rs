//! Files that only their owner can read, from the moment of their creation.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use causeway_secret_file::atomic_file::{self, Mode};
use causeway_secret_file::input;
use zeroize::Zeroizing;

use crate::error::ConfigError;

/// Reads a private file. If it does not exist, creates it with the result of `make`.
pub(crate) fn load_or_make(path: &Path, make: impl FnOnce() -> Zeroizing<String>) -> Result<Zeroizing<String>, ConfigError> {
    let wrong = |why: String| ConfigError::KeyFile { path: path.to_owned(), why };
    if !path.exists() {
        let made = make();
        match save_new(path, made.as_bytes()) {
            Ok(()) => return Ok(made),
            // Another process created the file first.
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            Err(error) => return Err(wrong(error.to_string())),
        }
    }
    let metadata = fs::metadata(path).map_err(|error| wrong(error.to_string()))?;
    causeway_secret_file::check(&metadata).map_err(|exposed| wrong(exposed.to_string()))?;
    causeway_secret_file::restrict(path);
    input::read_string(path).map(Zeroizing::new).map_err(|error| wrong(error.to_string()))
}

/// Creates the file atomically and durably, with mode 0600. Fails with [`ErrorKind::AlreadyExists`] if it exists.
pub(crate) fn save_new(path: &Path, text: &[u8]) -> io::Result<()> {
    causeway_secret_file::create_private_dir(atomic_file::parent(path))?;
    // The umask could remove the owner's permissions.
    atomic_file::create(path, text, Mode::Exact(0o600))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods, reason = "tests read their own files")]

    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn one_of_several_writers_wins_and_no_temporary_file_is_left() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("keys/key");
        let results = std::thread::scope(|scope| {
            let path = &path;
            let writers = [0, 1, 2, 3].map(|byte| scope.spawn(move || save_new(path, &[byte; 64]).map(|()| byte)));
            writers.map(|writer| writer.join().expect("no panic").map_err(|error| error.kind()))
        });
        let winners: Vec<u8> = results.into_iter().flatten().collect();
        assert!(winners.len() == 1 && results.iter().all(|result| matches!(result, Ok(_) | Err(ErrorKind::AlreadyExists))));
        assert_eq!(fs::read(&path).expect("the file"), [winners[0]; 64]);
        assert_eq!(fs::metadata(&path).expect("the file").permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(dir.path().join("keys")).expect("the directory").count(), 1);
    }
}
