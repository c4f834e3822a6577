//! Reads the mesh key on the operator's machine, and follows its rotation in a running fleet (`docs/operations/rotation.md`).

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use causeway_proto::key::MeshKey;
use tokio::time::{Instant, sleep};

use crate::base::failure::Failure;
use crate::base::{quote, text};
use crate::client::connection::{Asked, DEFAULT_TIMEOUT};

/// Interval between checks of a rotation's progress.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// Reads the fleet's mesh key.
///
/// # Errors
/// If the file is unreadable or invalid. The error names it.
pub(crate) fn read(file: &Path) -> anyhow::Result<MeshKey> {
    let text = match text::read(file) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            bail!("{}: no such file; create a mesh key with `causeway mesh-key new {}`", file.display(), quote::path(file))
        }
        read => read.with_context(|| file.display().to_string())?,
    };
    MeshKey::from_typed(&text).with_context(|| format!("{}: invalid mesh key", file.display()))
}

/// Waits until these nodes, which have been given a next key, report that all nodes use it.
///
/// # Errors
/// If the deadline passes first. The error names the obstacle.
pub(crate) async fn wait_next_in_use(mut behind: Vec<&Asked>, deadline: Instant) -> anyhow::Result<()> {
    loop {
        let mut why = Vec::new();
        for node in std::mem::take(&mut behind) {
            let mut operator = node.open(DEFAULT_TIMEOUT).await?;
            let cluster = operator.cluster_status().await.map_err(Failure::from)?;
            if !cluster.fleet_id.is_empty()
                && !cluster.mesh_key_rotation.as_ref().is_some_and(|rotation| rotation.next_key_in_use)
            {
                let progress = cluster.mesh_key_rotation.map(|rotation| rotation.progress);
                why.push(format!("{}: {}", node.name, progress.as_deref().unwrap_or("has only just loaded the next key")));
                behind.push(node);
            }
        }
        if behind.is_empty() {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "the mesh key rotation is incomplete: {}; run the command again", why.join("; "));
        sleep(LOOK_INTERVAL).await;
    }
}
