//! Writes a configuration that was converted from derper's flags.

use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};

use super::config::{Config, key};
use super::daemon::Rejected;
use super::derper::Imported;
use super::plan::{Plan, Writing};
use crate::base::failure::Failure;

/// Writes the configuration and its secrets to `out`, and returns the configuration's path. Overwrites nothing, and leaves
/// no files behind if it fails.
pub(crate) fn install(imported: &Imported, out: &Path, causewayd: PathBuf) -> Result<PathBuf, Failure> {
    let config = out.join("causewayd.toml");
    if config.exists() {
        return Err(anyhow!("{} already exists and was not overwritten", config.display()).into());
    }
    let mut plan = Plan::new(Writing::CreateOnly);
    for secret in &imported.secrets {
        plan.write(out.join(secret.file_name), &secret.text, 0o600);
    }
    // The query of a verify URL is usually a token.
    let verify_url = imported.config.parse::<Config>().unwrap_or_default().get(key::ADMISSION_VERIFY_URL);
    let mode = if verify_url.is_some_and(|url| url.contains('?')) { 0o640 } else { 0o644 };
    plan.write_checked(&config, &imported.config, mode, causewayd);
    let is_new_dir = !out.exists();
    if is_new_dir {
        std::fs::create_dir_all(out).with_context(|| format!("--out {}: failed to create the directory", out.display()))?;
    }
    let Err(error) = plan.apply() else { return Ok(config) };
    if is_new_dir {
        // This fails harmlessly if the directory has other files by now.
        drop(std::fs::remove_dir(out));
    }
    Err(if error.is::<Rejected>() { Failure::Usage(error.to_string()) } else { error.into() })
}
