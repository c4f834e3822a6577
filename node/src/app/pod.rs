//! Lets a `StatefulSet` grow again on the volume of a node that has left the fleet.
//!
//! An evicted node rejoins only in a pod in which it has not served. Kubernetes restarts the container of a node that has just
//! left, and that restart must not undo `causeway node leave`.

use std::path::{Path, PathBuf};

use anyhow::Context;
use causeway_control::{StartError, check_data_dir};
use causeway_secret_file::atomic_file::{self, Mode};
use causeway_secret_file::input;
use serde::{Deserialize, Serialize};

/// Set by the Helm chart.
const UID_VARIABLE: &str = "CAUSEWAY_POD_UID";
/// In the data directory: the UID of the last pod in which the node has served.
const UID_FILE: &str = "pod";
const VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    uid: String,
}

/// The Kubernetes pod that runs this process.
pub(super) struct Pod {
    uid: String,
    data_dir: PathBuf,
}

impl Pod {
    pub(super) fn from_environment(data_dir: &Path) -> Option<Self> {
        let uid = std::env::var(UID_VARIABLE).ok().filter(|uid| !uid.is_empty())?;
        Some(Self { uid, data_dir: data_dir.to_owned() })
    }

    /// Requests a rejoin if the node called `name` is evicted and has not served in this pod.
    pub(super) fn rejoin_if_evicted(&self, name: &str) -> anyhow::Result<()> {
        if self.has_served() || !matches!(check_data_dir(&self.data_dir, name), Err(StartError::Evicted)) {
            return Ok(());
        }
        let request = self.data_dir.join("identity/rejoin");
        atomic_file::replace(&request, b"", Mode::Masked(0o600))
            .with_context(|| format!("failed to create {}", request.display()))
    }

    /// Records that the node has served in this pod. A failure is not fatal, because a node must start on a full disk.
    pub(super) fn record_serving(&self) {
        let text = serde_json::json!(Stored { version: VERSION, uid: self.uid.clone() }).to_string();
        if !self.has_served()
            && let Err(error) = atomic_file::replace(&self.data_dir.join(UID_FILE), text.as_bytes(), Mode::Masked(0o600))
        {
            tracing::warn!(%error, "failed to record the pod's UID; if this node is evicted, it rejoins when it restarts");
        }
    }

    fn has_served(&self) -> bool {
        let Ok(text) = input::read_string(self.data_dir.join(UID_FILE)) else { return false };
        // Release 0.3.0 stores the bare UID.
        text == self.uid || serde_json::from_str(&text).is_ok_and(|Stored { version, uid }| version == VERSION && uid == self.uid)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::Pod;

    #[test]
    fn only_an_evicted_node_in_a_new_pod_rejoins() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let identity = dir.path().join("identity");
        let [old, new] = ["old", "new"].map(|uid| Pod { uid: uid.to_owned(), data_dir: dir.path().to_owned() });
        let rejoins = |pod: &Pod| pod.rejoin_if_evicted("relay-3").map(|()| identity.join("rejoin").exists());
        assert!(!rejoins(&old)?, "an empty volume");
        fs::create_dir(&identity)?;
        fs::write(identity.join("name"), "relay-3")?;
        old.record_serving();
        assert!(!rejoins(&new)?, "a member");
        fs::write(identity.join("evicted"), "")?;
        assert!(!rejoins(&old)?, "a restarted container");
        for release in ["0.3.0", "0.4.0", "0.5.0", "0.6.0"] {
            fs::copy(causeway_control::testing::stored::dir(release).join("data/pod"), dir.path().join("pod"))?;
            assert!(!rejoins(&old)?, "the file of release {release}");
        }
        assert!(rejoins(&new)?);
        Ok(())
    }
}
