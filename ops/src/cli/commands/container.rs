//! `causeway container`: the entrypoint of the container image. Runs another command, or derives a configuration and becomes
//! `causewayd`.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::Command;

use clap::Subcommand;
use rustix::thread::{CapabilitySet, capabilities, configure_capability_in_ambient_set, set_capabilities};

use crate::base::failure::Failure;
use crate::base::output::note;
use crate::cli::args::{self, Cli};
use crate::install::container::{Variables, check_access, configuration};
use crate::install::host::programs::causewayd;
use crate::install::setup::container::Container;

/// The options that are passed to `causewayd`. derper has none of these, except `--version`, which means the same.
const NODE_OPTIONS: [&str; 7] = ["--set", "--check", "--print-config", "--ready-file", "--leash", "--help", "--version"];

/// Replaces `container -- [causeway] COMMAND` with that command. Any other command line stays as it is.
pub(super) fn unwrap(cli: Cli) -> Cli {
    let args::Command::Container(outer) = &cli.command else { return cli };
    let words = match outer.arguments.split_first() {
        Some((first, rest)) if first == "causeway" => rest,
        Some((first, _)) if args::Command::has_subcommand(first) => &outer.arguments,
        _ => return cli,
    };
    let mut inner = args::parse(["causeway".into()].into_iter().chain(words.iter().map(OsString::from)));
    let node = match &mut inner.command {
        args::Command::Init(init) => &mut init.node,
        args::Command::Join(join) => &mut join.node,
        _ => return unwrap(inner),
    };
    if node.dir.is_none() {
        node.container = Container::new(words, node.link_token_file.clone());
    }
    use_bind_capability();
    inner
}

/// Replaces this process with `causewayd`. Returns only on failure.
pub(super) fn run(arguments: &[String]) -> Result<(), Failure> {
    let variables = std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let mut command = command(arguments, &variables.collect())?;
    use_bind_capability();
    let error = command.exec();
    Err(anyhow::Error::new(error).context(format!("failed to run {}", command.get_program().display())).into())
}

fn command(arguments: &[String], variables: &Variables) -> Result<Command, Failure> {
    let first = arguments.first().map(|first| first.split('=').next().unwrap_or_default());
    let (program, config, arguments) = match first {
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
        // Otherwise a fleet's node would start without a choice of who may relay, and silently admit nobody.
        command.arg("--require-choice").arg("--config").arg(config);
    }
    command.args(arguments);
    Ok(command)
}

/// Passes the capability to bind ports below 1024 on to `causewayd`, which needs it with host networking.
///
/// The image grants the capability to this executable, but only an ambient capability survives `exec` under `no-new-privileges`.
/// Errors are ignored here, because `causewayd` reports any port that it cannot bind.
///
/// Capabilities are per thread. Commands test their ports and start the node on the calling thread.
fn use_bind_capability() {
    let Ok(mut sets) = capabilities(None) else { return };
    sets.effective |= CapabilitySet::NET_BIND_SERVICE;
    sets.inheritable |= CapabilitySet::NET_BIND_SERVICE;
    if sets.permitted.contains(CapabilitySet::NET_BIND_SERVICE) && set_capabilities(None, sets).is_ok() {
        configure_capability_in_ambient_set(CapabilitySet::NET_BIND_SERVICE, true).ok();
    }
}
