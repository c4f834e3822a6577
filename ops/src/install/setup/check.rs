//! Checks a configuration and its overrides before any file is installed.

use std::path::Path;

use causeway_proto::key::MeshKey;

use crate::base::failure::Failure;
use crate::base::files::scratch_dir;
use crate::install::config::Config;
use crate::install::daemon::{self, Rejected};
use crate::install::host::programs::causewayd;
use crate::install::plan::Plan;

/// Replaces the temporary file's path in error messages.
const LABEL: &str = "the configuration";

/// The keys that `--set` names.
pub(super) fn overridden_keys(fields: &[String]) -> impl Iterator<Item = &str> {
    fields.iter().filter_map(|field| field.split_once('=')).map(|(key, _)| key.trim())
}

/// Applies `--set` as `causewayd` does.
pub(super) fn apply_overrides(config: &mut Config, fields: &[String]) -> Result<(), Failure> {
    if fields.is_empty() {
        return Ok(());
    }
    let file = Path::new(LABEL);
    let overrides = causewayd().and_then(|program| daemon::parse_overrides(&program, file, fields));
    let overrides = overrides.map_err(|error| usage(error, file))?;
    for name in overridden_keys(fields) {
        config.copy_from(&overrides, name);
    }
    Ok(())
}

/// Checks a configuration whose mesh key does not exist yet.
pub(super) fn check(config: &str, has_left: bool) -> Result<(), Failure> {
    let dir = tempfile::tempdir_in(scratch_dir()).map_err(|error| Failure::Usage(error.to_string()))?;
    let file = dir.path().join("causewayd.toml");
    let key_file = dir.path().join("mesh.key");
    let mut plan = Plan::default();
    plan.write_mesh_key(&key_file, &MeshKey::generate().expose_hex());
    plan.write(&file, config, 0o600);
    let mut variables = vec![("CAUSEWAYD_MESH_KEY_FILE", key_file.as_path())];
    if has_left {
        // The check would reject the identity of a node that has left its fleet. Joining discards that identity anyway.
        variables.push(("CAUSEWAYD_DATA_DIR", dir.path()));
    }
    plan.apply().and_then(|()| daemon::check(&causewayd()?, &file, &variables)).map_err(|error| usage(error, &file))
}

fn usage(error: anyhow::Error, file: &Path) -> Failure {
    Failure::Usage(match error.downcast() {
        Ok(Rejected(errors)) => errors.replace(&*file.to_string_lossy(), LABEL).replace("causewayd: error: ", ""),
        Err(error) => format!("{error:#}"),
    })
}
