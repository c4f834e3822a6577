//! `causeway completion` and `causeway version`.

use clap::CommandFactory;
use serde::Serialize;

use crate::base::failure::Failure;
use crate::base::output::Output;
use crate::cli::args::{Cli, Shell};

#[derive(Serialize)]
struct Version {
    version: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    commit: Option<&'static str>,
}

/// Prints the version of this program.
///
/// # Errors
/// If the output cannot be written.
pub(crate) fn version(output: &mut Output<'_>) -> Result<(), Failure> {
    let (version, commit) =
        crate::VERSION.split_once('+').map_or((crate::VERSION, None), |(version, commit)| (version, Some(commit)));
    Ok(output.one(&Version { version, commit }, || format!("causeway {}", crate::VERSION))?)
}

/// Prints a completion script, whatever the format.
///
/// # Errors
/// If the output cannot be written.
pub(crate) fn print(shell: Shell, output: &mut Output<'_>) -> Result<(), Failure> {
    let generator = match shell {
        Shell::Bash => clap_complete::Shell::Bash,
        Shell::Zsh => clap_complete::Shell::Zsh,
        Shell::Fish => clap_complete::Shell::Fish,
    };
    let mut script = Vec::new();
    clap_complete::generate(generator, &mut Cli::command(), "causeway", &mut script);
    Ok(output.raw(&script)?)
}
