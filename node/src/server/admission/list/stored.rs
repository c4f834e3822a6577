//! Keeps a copy of each of a node's deny files, so that one that is emptied by mistake still applies after a restart.

use std::io::{self, BufWriter, Write as _};
use std::path::{Path, PathBuf};

use causeway_secret_file::atomic_file::{self, Mode};

use super::{KeyList, ListError, ListKind, read};
use crate::server::admission::digest;

/// The first line of a copy, with the format's version. The rest is a deny list.
const HEADER: &str = "# Causeway's copy of a deny list, version 1";

impl KeyList {
    pub(in crate::server::admission) fn has_copy(&self) -> bool {
        self.copy.get().is_some()
    }

    /// Keeps a copy of this deny file in `data_dir` from now on. If the file was empty, the copy's entries apply. Blocks.
    pub(in crate::server::admission) fn keep_copy(&self, data_dir: &Path) {
        let copy = copy_of(&self.path, data_dir);
        if self.seen.is_none() || self.copy.set(copy.clone()).is_err() {
            return;
        }
        if self.was_vacant {
            let result = self.load_copy(&copy);
            self.set_warning(&result, self.len());
        } else {
            self.store_copy();
        }
    }

    fn load_copy(&self, copy: &Path) -> Result<(), ListError> {
        match read(copy, ListKind::Deny) {
            Ok(content) => {
                self.set_entries(content.keys, content.apps);
                Err(ListError::Emptied { path: self.path.clone() })
            }
            Err(ListError::Read { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Replaces the copy with the current entries, or removes it if there are none. Blocks.
    pub(super) fn store_copy(&self) {
        let Some(copy) = self.copy.get() else { return };
        let (keys, apps) = (self.keys.load_full(), self.apps.load_full());
        let stored = if keys.is_empty() && apps.is_empty() {
            std::fs::remove_file(copy).or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
        } else {
            atomic_file::replace_with(copy, Mode::Masked(0o600), |file| {
                let mut file = BufWriter::new(file);
                writeln!(file, "{HEADER}")?;
                keys.iter().try_for_each(|key| writeln!(file, "{}", key.to_text()))?;
                apps.iter().try_for_each(|app| writeln!(file, "app:{app}"))?;
                file.flush()
            })
        };
        // The list itself applies, so this is not an error of its file.
        if let Err(error) = stored {
            tracing::warn!(file = %copy.display(), %error, "failed to store the copy of a deny list; a restart with an empty list may admit its keys");
        }
    }
}

fn copy_of(list: &Path, data_dir: &Path) -> PathBuf {
    data_dir.join(format!("deny-{:016x}", digest([list.as_os_str().as_encoded_bytes()])))
}
