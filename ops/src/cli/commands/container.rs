//! `causeway container`: the entrypoint of the container image. Derives a configuration, then becomes `causewayd`.

use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::Context;
use rustix::thread::{CapabilitySet, capabilities, configure_capability_in_ambient_set, set_capabilities};

use crate::base::failure::Failure;
use crate::base::output::note;
use crate::install::container::{Variables, check_access, configuration};
use crate::install::host::programs::causewayd;

/// derper has none of these, except `--version`, which means the same.
const NODE_OPTIONS: [&str; 7] = ["--set", "--check", "--print-config", "--ready-file", "--leash", "--help", "--version"];

/// Returns only on failure.
pub(super) fn run(arguments: &[String]) -> Result<(), Failure> {
    let variables = std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let mut command = command(arguments, &variables.collect())?;
    pass_on_bind_capability();
    let error = command.exec();
    Err(anyhow::Error::new(error).context(format!("failed to run {}", command.get_program().display())).into())
}

fn command(arguments: &[String], variables: &Variables) -> Result<Command, Failure> {
    let first = arguments.first().map(|first| first.split('=').next().unwrap_or_default());
    let (program, config, arguments) = match first {
        Some("causeway") => (std::env::current_exe().context("failed to find this executable")?, None, &arguments[1..]),
        Some("causewayd") => (causewayd()?, None, &arguments[1..]),
        Some(first) if !NODE_OPTIONS.contains(&first) => (causewayd()?, Some(configuration(arguments, variables)?), &[][..]),
        _ => (causewayd()?, Some(configuration(&[], variables)?), arguments),
    };
    let mut command = Command::new(program);
    if let Some(config) = config {
        // Not an error, because --set may name another data directory, and --print-config needs none.
        if let Err(failure) = check_access(&config, variables) {
            note(&failure.to_string());
        }
        command.arg("--config").arg(config);
    }
    command.args(arguments);
    Ok(command)
}

/// The image lets this executable bind ports below 1024, which matters with host networking. Only an ambient capability
/// survives `exec` under `no-new-privileges`. Without it, `causewayd` reports the port that it cannot bind.
fn pass_on_bind_capability() {
    let Ok(mut sets) = capabilities(None) else { return };
    sets.inheritable |= CapabilitySet::NET_BIND_SERVICE;
    if sets.permitted.contains(CapabilitySet::NET_BIND_SERVICE) && set_capabilities(None, sets).is_ok() {
        configure_capability_in_ambient_set(CapabilitySet::NET_BIND_SERVICE, true).ok();
    }
}
