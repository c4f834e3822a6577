//! Ties the lifetime of nodes to the process that runs them, through a lock file: the "leash" of the `--leash` option.
//!
//! That process locks the file exclusively. When it exits, for any reason, the kernel releases the lock, and every process that
//! watches the file exits too.

use std::path::Path;

use anyhow::Context;
use causeway_secret_file::input;
use rustix::fs::FlockOperation;
use tokio_util::sync::CancellationToken;

use crate::base::files::FileLock;

/// Locks the file exclusively. The processes that watch it run for as long as the returned lock is held.
///
/// # Errors
/// If another process holds it.
pub fn hold(path: &Path) -> anyhow::Result<FileLock> {
    FileLock::try_now(path)
}

/// Whether no process holds an exclusive lock on the file. A missing file counts as free.
#[must_use]
pub fn is_free(path: &Path) -> bool {
    input::open(path, input::SMALL).map_or(true, |file| rustix::fs::flock(&file, FlockOperation::NonBlockingLockShared).is_ok())
}

/// Returns a token that is cancelled once no process holds `path` exclusively. A missing file counts as free.
///
/// The wait runs on its own thread, because `flock` blocks. The thread ends with the process.
///
/// # Errors
/// If the file cannot be opened for another reason, or the thread cannot start.
pub fn watch(path: &Path) -> anyhow::Result<CancellationToken> {
    let freed = CancellationToken::new();
    let file = match input::open(path, input::SMALL) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            freed.cancel();
            return Ok(freed);
        }
        other => other.with_context(|| format!("failed to open the leash file {}", path.display()))?,
    };
    let cancel = freed.clone();
    std::thread::Builder::new()
        .name("leash".to_owned())
        .spawn(move || {
            // After an error the lock can never be acquired, so cancelling is the safe choice.
            let _result = rustix::io::retry_on_intr(|| rustix::fs::flock(&file, FlockOperation::LockShared));
            cancel.cancel();
        })
        .context("failed to start the thread that watches the leash file")?;
    Ok(freed)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn several_watchers_learn_that_the_leash_is_free_and_not_before() {
        let dir = tempfile::tempdir().expect("dir");
        let path = dir.path().join("leash");
        let held = hold(&path).expect("taken");
        hold(&path).expect_err("only once");
        assert!(!is_free(&path));
        let watchers = [watch(&path).expect("watch"), watch(&path).expect("watch")];
        tokio::time::timeout(Duration::from_millis(50), watchers[0].cancelled()).await.expect_err("still held");
        drop(held);
        for watcher in watchers {
            tokio::time::timeout(Duration::from_secs(10), watcher.cancelled()).await.expect("freed");
        }
    }

    #[tokio::test]
    async fn a_missing_leash_is_free() {
        let dir = tempfile::tempdir().expect("dir");
        assert!(watch(&dir.path().join("none")).expect("watch").is_cancelled());
        assert!(is_free(&dir.path().join("none")));
    }
}
