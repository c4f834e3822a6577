//! The functions of `app` that take the configuration structs of 0.2.0.

pub mod config;

use std::path::Path;

use crate::app::{Options, preflight, run_process};
use crate::base::config::{ConfigError, Problem};
use config::{Config, Source};

/// Runs a node until the process gets a signal to stop.
///
/// # Errors
/// The node cannot start, or must stop. Nothing is left running.
pub fn run(config: Config, source: Source, options: &Options) -> anyhow::Result<()> {
    run_process(config.into(), source.into(), options)
}

/// Checks everything that a start needs from this machine, as `causewayd --check` does, and returns the warnings.
///
/// # Errors
/// The problems that would prevent any start.
pub fn check(path: &Path, config: &Config) -> Result<Vec<Problem>, ConfigError> {
    preflight::run(path, &config.clone().into())
}
