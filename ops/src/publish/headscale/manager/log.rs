//! Reads from Headscale's log why it has exited.

use std::fs::File;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;

use causeway_secret_file::input;
use tokio::process::Command;

use super::process::Process;
use crate::publish::headscale::output::fatal_error;

const TAIL_LEN: u64 = 64 << 10;

/// The file that Headscale's standard error goes to.
pub(super) struct LogFile {
    path: PathBuf,
    uid: u32,
    /// The offset at which this process's output starts. Earlier errors are from earlier processes.
    start: u64,
}

impl LogFile {
    pub(super) fn of(process: &Process) -> Option<Self> {
        let link = process.entry("fd/2");
        let metadata = link.metadata().ok().filter(std::fs::Metadata::is_file)?;
        Some(Self { path: link.read_link().ok()?, uid: process.uid()?, start: metadata.len() })
    }

    pub(super) fn error(&self) -> Option<String> {
        let file = input::open(&self.path, usize::MAX).ok()?;
        let metadata = file.metadata().ok()?;
        // Headscale chooses this file, so root must not quote one that Headscale could not read itself.
        if self.uid != 0 && metadata.uid() != self.uid && metadata.mode() & 0o004 == 0 {
            return None;
        }
        // Read from the beginning if a new process has truncated the file.
        fatal_error(&tail(&file, if metadata.len() < self.start { 0 } else { self.start }))
    }
}

/// The end of `file`, but nothing before the offset `start`.
pub(super) fn tail(file: &File, start: u64) -> String {
    let len = file.metadata().map_or(0, |metadata| metadata.len());
    let mut bytes = vec![0; TAIL_LEN as usize];
    let read = file.read_at(&mut bytes, start.max(len.saturating_sub(TAIL_LEN))).unwrap_or(0);
    String::from_utf8_lossy(&bytes[..read]).into_owned()
}

/// The error of the unit's last process, or else systemd's reason for not starting one.
pub(super) async fn journal_error(unit: &str) -> Option<String> {
    drop(Command::new("journalctl").arg("--sync").output().await);
    // Unlike --unit, this leaves out systemd's own messages.
    if let Some(error) = fatal_error(&journal(&["--lines=20", &format!("_SYSTEMD_UNIT={unit}")]).await?) {
        return Some(error);
    }
    let errors = journal(&["--lines=5", "--priority=err", "--unit", unit]).await?;
    // systemd adds "Failed to start", which names no cause.
    errors.lines().rfind(|line| !line.starts_with("Failed to start ")).map(str::to_owned)
}

async fn journal(filter: &[&str]) -> Option<String> {
    let shown = Command::new("journalctl").args(["--output=cat", "--quiet", "--boot"]).args(filter).output().await.ok()?;
    Some(String::from_utf8_lossy(&shown.stdout).into_owned())
}
