//! Records the step that keeps `init` or `join` from finishing, so that `causeway status` can show it.
//!
//! The text is in a file beside the node's socket. It counts only while its writer holds a lock, so a crash leaves no stale state.

use std::fs::File;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use causeway_secret_file::input;

const FILE: &str = "setup-step";

/// The current setup step. Setup counts as unfinished while this value exists and its text is not empty. Write errors are
/// ignored, because the step is also in the command's output.
pub(super) struct Step {
    path: PathBuf,
    file: Option<File>,
}

impl Step {
    pub(super) fn begin(socket: &Path, text: &str) -> Self {
        let path = socket.with_file_name(FILE);
        // The node owns the directory, so root must not follow a symbolic link there. Remove the file and create it exclusively.
        drop(std::fs::remove_file(&path));
        let file = File::options().write(true).create_new(true).mode(0o644).open(&path);
        let step = Self { path, file: file.ok().filter(|file| file.try_lock().is_ok()) };
        step.set(text);
        step
    }

    pub(super) fn set(&self, text: &str) {
        if let Some(file) = &self.file {
            drop(file.write_all_at(text.as_bytes(), 0).and_then(|()| file.set_len(text.len() as u64)));
        }
    }
}

impl Drop for Step {
    fn drop(&mut self) {
        drop(std::fs::remove_file(&self.path));
    }
}

/// The current step of an unfinished `init` or `join` for the node at `socket`.
pub(crate) fn unfinished(socket: &Path) -> Option<String> {
    let file = input::open(socket.with_file_name(FILE), input::SMALL).ok()?;
    file.try_lock_shared().err()?;
    let text = input::read_stream(file, input::SMALL).ok()?;
    (!text.is_empty()).then(|| String::from_utf8_lossy(&text).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_counts_only_while_its_command_runs() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let socket = dir.path().join("operator.sock");
        let step = Step::begin(&socket, "");
        assert_eq!(unfinished(&socket), None);
        step.set("the first step");
        step.set("the next");
        assert_eq!(unfinished(&socket).as_deref(), Some("the next"));
        drop(step);
        std::fs::write(dir.path().join(FILE), "left by a crash")?;
        assert_eq!(unfinished(&socket), None);
        Ok(())
    }
}
