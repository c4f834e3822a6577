//! Lets a node start on a full or read-only disk: files that only operators need are created once the disk accepts writes again.

use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

/// The interval between attempts to create such a file.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Whether `data_dir` exists and its disk refuses writes. Any other failure to create a file points to the configuration.
pub(super) fn refuses_writes(data_dir: &Path) -> bool {
    use io::ErrorKind::{NotADirectory, NotFound, PermissionDenied};
    let written = tempfile::tempfile_in(data_dir).and_then(|mut file| file.write_all(&[0; 4096]));
    written.is_err_and(|error| !matches!(error.kind(), NotFound | NotADirectory | PermissionDenied))
}

/// Repeats `create` until it succeeds.
pub(super) async fn retry<T, E>(create: impl Fn() -> Result<T, E>) -> T {
    loop {
        tokio::time::sleep(RETRY_INTERVAL).await;
        if let Ok(created) = create() {
            return created;
        }
    }
}
