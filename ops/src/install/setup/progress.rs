//! Records the step that keeps `init` or `join` from finishing, so that `causeway status` can show it.
//!
//! The text is in a file beside the node's socket. It counts only while its writer holds a lock, so a crash leaves no stale state.

use std::fs::File;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use causeway_secret_file::input;

const FILE: &str = "setup-step";

/// Setup is unfinished for as long as this exists and has a text. A step that cannot be recorded is still in the command's output.
pub(super) struct Step {
    path: PathBuf,
    file: Option<File>,
}

impl Step {
    pub(super) fn begin(socket: &Path, text: &str) -> Self {
        let path = socket.with_file_name(FILE);
        // The directory is the node's, so root must not follow a link there.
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

/// The step at which the setup of the node at `socket` is.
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
