//! Finds the `causewayd` and `causeway` programs.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

/// The environment variable that overrides the `causewayd` beside this program.
pub const CAUSEWAYD_VARIABLE: &str = "CAUSEWAYD";

/// The `causewayd` that `$CAUSEWAYD` names, if it names one.
///
/// # Errors
/// There is no such program.
pub(crate) fn named_causewayd() -> anyhow::Result<Option<PathBuf>> {
    let Some(named) = std::env::var_os(CAUSEWAYD_VARIABLE).filter(|value| !value.is_empty()) else { return Ok(None) };
    let path = std::path::absolute(&named)?;
    if !path.is_file() {
        bail!("{CAUSEWAYD_VARIABLE}={}: no such file", path.display());
    }
    Ok(Some(path))
}

/// Finds the `causewayd` to run: `$CAUSEWAYD`, else the one beside this program.
///
/// # Errors
/// If the program is not found. The error lists the paths that were tried.
pub(crate) fn causewayd() -> anyhow::Result<PathBuf> {
    if let Some(named) = named_causewayd()? {
        return Ok(named);
    }
    let own = std::env::current_exe().context("failed to find the path of this executable")?;
    // Test binaries live one folder deeper than the programs built with them.
    let folders = own.parent().into_iter().chain(own.parent().and_then(Path::parent));
    for folder in folders {
        let path = folder.join("causewayd");
        if path.is_file() {
            return Ok(path);
        }
    }
    bail!("causewayd not found next to {}: build it (cargo build), or set {CAUSEWAYD_VARIABLE} to its path", own.display())
}

/// Finds the `causeway` program, to run subcommands as separate processes. It is this executable or, in a test, the one
/// built with it.
///
/// # Errors
/// If this program's own path is unknown.
pub(crate) fn causeway() -> anyhow::Result<PathBuf> {
    let own = std::env::current_exe().context("failed to find the path of this executable")?;
    if own.file_name().is_some_and(|name| name == "causeway") {
        return Ok(own);
    }
    let beside = own.parent().and_then(Path::parent).map(|folder| folder.join("causeway"));
    Ok(beside.filter(|path| path.is_file()).unwrap_or(own))
}
