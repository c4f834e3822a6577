//! The files that a node should have. Applying a plan is safe to interrupt and rerun.

use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::Context;
use causeway_secret_file::atomic_file::{self, Mode};
use causeway_secret_file::input;

use super::daemon;
use crate::base::ca::write_new;
use crate::base::files::{remove_file, write_atomically};
use crate::base::platform::inherit_owner;

/// How a plan writes its files.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Writing {
    /// Writes every file, which also corrects its mode and owner.
    #[default]
    Replace,
    /// Leaves a file alone if it has the right text, so a rerun works on a full or read-only disk.
    Update,
    /// As `Update`, and gives each file to the owner of its directory, because the node may run as that user.
    UpdateAsOwner,
    /// Overwrites nothing, and removes the new files after a failure.
    CreateOnly,
}

/// Files in the order of writing. A configuration comes after the files that it names.
#[derive(Default)]
pub(crate) struct Plan {
    writing: Writing,
    files: Vec<File>,
}

struct File {
    path: PathBuf,
    /// `None` if the file should not exist.
    text: Option<String>,
    mode: u32,
    /// The `causewayd` that must accept the text first.
    checker: Option<PathBuf>,
}

impl File {
    fn differs(&self) -> bool {
        match &self.text {
            Some(text) => !input::read_string(&self.path).is_ok_and(|present| present == *text),
            None => self.path.symlink_metadata().is_ok(),
        }
    }
}

impl Plan {
    pub(crate) const fn new(writing: Writing) -> Self {
        Self { writing, files: Vec::new() }
    }

    /// Builds a plan that restores the current contents of `paths`, readable only by their owner.
    pub(crate) fn restoring(paths: impl IntoIterator<Item = PathBuf>) -> Self {
        let files = paths.into_iter().map(|path| File { text: input::read_string(&path).ok(), path, mode: 0o600, checker: None });
        Self { writing: Writing::Update, files: files.collect() }
    }

    pub(crate) fn write(&mut self, path: impl Into<PathBuf>, text: impl Into<String>, mode: u32) {
        self.files.push(File { path: path.into(), text: Some(text.into()), mode, checker: None });
    }

    /// Adds a configuration that is installed only if `causewayd` accepts it.
    pub(crate) fn write_checked(&mut self, path: impl Into<PathBuf>, text: &str, mode: u32, causewayd: PathBuf) {
        self.files.push(File { path: path.into(), text: Some(text.to_owned()), mode, checker: Some(causewayd) });
    }

    pub(crate) fn write_mesh_key(&mut self, path: impl Into<PathBuf>, hex: &str) {
        self.write(path, format!("{hex}\n"), 0o600);
    }

    pub(crate) fn remove(&mut self, path: impl Into<PathBuf>) {
        self.files.push(File { path: path.into(), text: None, mode: 0, checker: None });
    }

    /// Writes and removes the files, in order. Fails with [`daemon::Rejected`] if a configuration does not pass its check.
    pub(crate) fn apply(&self) -> anyhow::Result<()> {
        let mut undo = Self::default();
        for file in self.files.iter().filter(|file| self.writing == Writing::Replace || file.differs()) {
            if let Err(error) = self.change(file) {
                drop(undo.apply());
                return Err(error);
            }
            if self.writing == Writing::CreateOnly {
                undo.remove(&file.path);
            }
        }
        Ok(())
    }

    fn change(&self, file: &File) -> anyhow::Result<()> {
        let Some(text) = &file.text else { return remove_file(&file.path) };
        if let Some(causewayd) = &file.checker {
            let mut candidate = file.path.clone();
            if self.writing != Writing::CreateOnly {
                candidate.as_mut_os_string().push(".new");
            }
            self.put(&candidate, text, file.mode)?;
            let checked = daemon::check(causewayd, &candidate, &[]);
            remove_file(&candidate)?;
            checked?;
        }
        self.put(&file.path, text, file.mode)
    }

    fn put(&self, path: &Path, text: &str, mode: u32) -> anyhow::Result<()> {
        match self.writing {
            Writing::Replace | Writing::Update => write_atomically(path, text, mode),
            Writing::UpdateAsOwner => {
                let written = atomic_file::replace_with(path, Mode::Masked(mode), |file| {
                    inherit_owner(file, atomic_file::parent(path))?;
                    file.write_all(text.as_bytes())
                });
                written.with_context(|| format!("failed to write {}", path.display()))
            }
            Writing::CreateOnly => write_new(path, text, mode),
        }
    }
}

#[cfg(all(test, unix))]
mod tests {
    use std::os::unix::fs::{MetadataExt, PermissionsExt};

    use super::*;

    #[test]
    fn only_differences_are_written_and_can_be_restored() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let paths = ["same", "changed", "new"].map(|name| dir.path().join(name));
        let [same, changed, new] = &paths;
        std::fs::write(same, "wanted")?;
        std::fs::write(changed, "old")?;
        let inode = same.metadata()?.ino();
        let restore = Plan::restoring(paths.clone());
        for (writing, expected) in [(Writing::CreateOnly, "old"), (Writing::Update, "wanted")] {
            let mut plan = Plan::new(writing);
            for path in [same, new, changed] {
                plan.write(path, "wanted", 0o600);
            }
            assert_eq!(plan.apply().is_ok(), new.exists());
            assert_eq!(input::read_string(changed)?, expected);
            assert_eq!(same.metadata()?.ino(), inode);
        }
        restore.apply()?;
        assert_eq!(input::read_string(changed)?, "old");
        assert!(!new.exists());
        Ok(())
    }

    #[test]
    fn replacing_a_file_with_the_same_text_corrects_its_mode() -> anyhow::Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        file.as_file().set_permissions(PermissionsExt::from_mode(0o644))?;
        let mut plan = Plan::default();
        plan.write(file.path(), "", 0o600);
        plan.apply()?;
        assert_eq!(file.path().metadata()?.mode() & 0o777, 0o600);
        Ok(())
    }
}
