//! Records what a data directory has kept open since a release before 0.7.0, which admitted strangers unless it was configured
//! not to. An upgrade thus disconnects no client. Once something is closed, only the configuration can open it again.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use causeway_secret_file::atomic_file::{self, Mode};
use causeway_secret_file::input;
use serde::{Deserialize, Serialize};

use super::Files;

const FILE: &str = "ran-open.json";
/// Every release rewrites this file at each start.
const EPOCH_FILE: &str = "identity/epoch";
const VERSION: u32 = 1;

/// What stays open to strangers although the configuration does not say so.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RanOpen {
    /// The default network, as with `admission.open = true`.
    pub(crate) admission: bool,
    /// `tx3.listen`.
    pub(crate) tx3: bool,
}

#[derive(PartialEq, Serialize, Deserialize)]
struct Stored {
    version: u32,
    kept: RanOpen,
    /// What is kept instead if an earlier release has run since `epoch`. A rollback removes the keys that chose to be open.
    after_rollback: RanOpen,
    epoch: Option<String>,
}

impl RanOpen {
    /// What `data_dir` may keep open. A record that cannot be read keeps nothing open.
    pub(crate) fn load(data_dir: &Path, files: Files) -> Self {
        if !files.exists(&data_dir.join(FILE)) {
            let has_run = files.exists(&data_dir.join(EPOCH_FILE));
            return Self { admission: has_run, tx3: has_run };
        }
        let select = |stored: Stored| if stored.epoch == epoch(data_dir) { stored.kept } else { stored.after_rollback };
        read(data_dir).map(select).unwrap_or_default()
    }

    /// Marks a new data directory, so that an interrupted first start is not mistaken for one of an earlier release.
    pub(crate) fn mark_new(data_dir: &Path) {
        // If the directory cannot be created, the control plane reports that next.
        if !data_dir.join(EPOCH_FILE).exists() && DirBuilder::new().recursive(true).mode(0o700).create(data_dir).is_ok() {
            Self::default().store(Self::default(), data_dir);
        }
    }

    /// Stores this value, and what is open because the configuration has `chosen` that. A failure is not fatal, because a node must
    /// start on a full disk.
    pub(crate) fn store(self, chosen: Self, data_dir: &Path) {
        let after_rollback = Self { admission: self.admission || chosen.admission, tx3: self.tx3 || chosen.tx3 };
        let stored = Stored { version: VERSION, kept: self, after_rollback, epoch: epoch(data_dir) };
        let (file, text) = (data_dir.join(FILE), serde_json::json!(stored).to_string());
        if read(data_dir) != Some(stored)
            && let Err(error) = atomic_file::replace(&file, text.as_bytes(), Mode::Masked(0o600))
        {
            tracing::warn!(file = %file.display(), %error, "failed to record what the node keeps open; retrying at the next start");
        }
    }
}

fn read(data_dir: &Path) -> Option<Stored> {
    let stored: Stored = serde_json::from_str(&input::read_string(data_dir.join(FILE)).ok()?).ok()?;
    (stored.version == VERSION).then_some(stored)
}

fn epoch(data_dir: &Path) -> Option<String> {
    input::read_string(data_dir.join(EPOCH_FILE)).ok()
}
