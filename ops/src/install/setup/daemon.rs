//! Asks `causewayd` about a configuration, because only it knows the fields.

use std::path::Path;

use anyhow::{Context, ensure};
use causeway_proto::key::MeshKey;
use tokio::process::Command;
use toml_edit::DocumentMut;

use crate::base::files::write_atomically;
use crate::install::local::node::causewayd;

/// Stands for the file in errors.
const LABEL: &str = "the configuration";

/// The values of `--set`, each with the type of its field.
pub(super) async fn parse_overrides(fields: &[String]) -> anyhow::Result<DocumentMut> {
    let mut command = Command::new(causewayd()?);
    command.arg("--print-overrides").args(fields.iter().map(|field| format!("--set={field}")));
    Ok(run(command, Path::new(LABEL)).await?.parse()?)
}

/// Runs `causewayd --check` on a configuration whose mesh key does not exist yet.
pub(super) async fn check(config: &str, has_left: bool) -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let [file, key] = ["causewayd.toml", "mesh.key"].map(|name| dir.path().join(name));
    write_atomically(&file, config, 0o600)?;
    write_atomically(&key, &MeshKey::generate().expose_hex(), 0o600)?;
    let mut command = Command::new(causewayd()?);
    command.arg("--check").env("CAUSEWAYD_MESH_KEY_FILE", key);
    if has_left {
        // The check refuses the old identity, which joining discards.
        command.env("CAUSEWAYD_DATA_DIR", dir.path());
    }
    run(command, &file).await.map(drop)
}

async fn run(mut command: Command, file: &Path) -> anyhow::Result<String> {
    let output = command.arg("--config").arg(file).output().await.context("failed to run causewayd")?;
    let errors = String::from_utf8_lossy(&output.stderr).replace(&*file.to_string_lossy(), LABEL);
    ensure!(output.status.success(), "{}", errors.trim().replace("causewayd: error: ", ""));
    Ok(String::from_utf8(output.stdout)?)
}
