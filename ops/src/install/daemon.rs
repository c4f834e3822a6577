//! Runs `causewayd` to check or parse a configuration, because only it knows all keys.

use std::path::Path;
use std::process::Command;

use anyhow::Context;

use super::config::Config;

/// What `causewayd` has printed about an invalid configuration.
#[derive(Debug, thiserror::Error)]
#[error("causewayd rejects the configuration: {0}")]
pub(super) struct Rejected(pub(super) String);

/// Checks that a node would start from `file`, with these environment variables.
pub(super) fn check(causewayd: &Path, file: &Path, variables: &[(&str, &Path)]) -> anyhow::Result<()> {
    run(Command::new(causewayd).arg("--check").envs(variables.iter().copied()), file).map(drop)
}

/// The values of `--set`, each with the type of its key. `file` appears only in errors.
pub(super) fn parse_overrides(causewayd: &Path, file: &Path, fields: &[String]) -> anyhow::Result<Config> {
    let overrides = fields.iter().map(|field| format!("--set={field}"));
    Ok(run(Command::new(causewayd).arg("--print-overrides").args(overrides), file)?.parse()?)
}

fn run(command: &mut Command, file: &Path) -> anyhow::Result<String> {
    let output = command.arg("--config").arg(file).output();
    let output = output.with_context(|| format!("failed to run {}", command.get_program().display()))?;
    if !output.status.success() {
        return Err(Rejected(String::from_utf8_lossy(&output.stderr).trim().to_owned()).into());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
