//! Records what a data directory has kept open since a release before 0.7.0, which admitted strangers unless it was configured
//! not to. An upgrade thus disconnects no client. Once something is closed, only the configuration can open it again.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use causeway_proto::id::Epoch;
use causeway_secret_file::atomic_file::{self, Mode};
use causeway_secret_file::input;
use serde::{Deserialize, Serialize};

use super::Files;

const FILE: &str = "ran-open.json";
const VERSION: u32 = 1;

/// What stays open to strangers although the configuration does not say so.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RanOpen {
    /// The default network, as with `admission.open = true`.
    pub(crate) admission: bool,
    /// `tx3.listen`.
    pub(crate) tx3: bool,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    kept: RanOpen,
}

impl RanOpen {
    /// What `data_dir` may keep open: everything if an earlier release ran last, as also after a rollback. A record that cannot be
    /// read keeps nothing open.
    pub(crate) fn load(data_dir: &Path, files: Files) -> Self {
        let (epoch_file, all) = (data_dir.join(Epoch::FILE), Self { admission: true, tx3: true });
        if !files.exists(&data_dir.join(FILE)) {
            return if files.exists(&epoch_file) { all } else { Self::default() };
        }
        let was_rolled_back = input::read_string(epoch_file).is_ok_and(|epoch| !epoch.starts_with(Epoch::SIGN));
        if was_rolled_back { all } else { read(data_dir).unwrap_or_default() }
    }

    /// Stores this value. Call it before the epoch is raised, so that an interrupted start neither opens nor closes anything. A
    /// failure is not fatal, because a node must start on a full disk.
    pub(crate) fn store(self, data_dir: &Path) {
        // If the directory cannot be created, the control plane reports that.
        if read(data_dir) == Some(self) || DirBuilder::new().recursive(true).mode(0o700).create(data_dir).is_err() {
            return;
        }
        let (file, text) = (data_dir.join(FILE), serde_json::json!(Stored { version: VERSION, kept: self }).to_string());
        if let Err(error) = atomic_file::replace(&file, text.as_bytes(), Mode::Masked(0o600)) {
            tracing::warn!(file = %file.display(), %error, "failed to record what the node keeps open; retrying at the next start");
        }
    }
}

fn read(data_dir: &Path) -> Option<RanOpen> {
    let stored: Stored = serde_json::from_str(&input::read_string(data_dir.join(FILE)).ok()?).ok()?;
    (stored.version == VERSION).then_some(stored.kept)
}
