//! Runs the commands of [`crate::cli`].

use std::io::Write;

use super::cli::{self, IntoLive};
use super::connect::Settings;
use crate::base::failure::Failure;
use crate::base::output::Output;
use crate::cli::commands;
pub use crate::cli::commands::invoke;

/// Runs a command line. Results go to `out`.
///
/// # Errors
/// See [`Failure`].
pub async fn run(cli: cli::Cli, out: &mut dyn Write) -> Result<(), Failure> {
    invoke(cli::Invocation(cli.into_live()), out).await
}

/// Defines the function `$name`, which converts a released command and the settings, and passes them to `$live`.
macro_rules! adapter {
    ($name:ident, $command:ty, $live:path) => {
        /// Runs `command`.
        ///
        /// # Errors
        /// See [`Failure`].
        pub async fn $name(command: $command, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
            $live(command.into_live(), &settings.live(), output).await
        }
    };
}

/// `causeway cluster`.
pub mod cluster {
    use super::*;

    adapter!(run, cli::ClusterCommand, commands::cluster::run);
}

/// `causeway completion` and `version`.
pub mod completion {
    use super::*;

    /// Prints the version of this program.
    ///
    /// # Errors
    /// See [`Failure`].
    pub fn version(output: &mut Output<'_>) -> Result<(), Failure> {
        commands::completion::version(output)
    }

    /// Prints a completion script.
    ///
    /// # Errors
    /// See [`Failure`].
    pub fn print(shell: cli::Shell, output: &mut Output<'_>) -> Result<(), Failure> {
        commands::completion::print(shell, output)
    }
}

/// `causeway demo`.
#[cfg(target_os = "linux")]
pub mod demo {
    use super::*;

    /// Runs `causeway demo`.
    ///
    /// # Errors
    /// See [`Failure`].
    pub async fn run(args: &cli::DemoArgs, output: &mut Output<'_>) -> Result<(), Failure> {
        commands::demo::run(&args.into_live(), output).await
    }
}

/// `causeway derpmap`.
pub mod derpmap {
    use super::*;

    adapter!(run, cli::DerpmapCommand, commands::derpmap::run);
}

/// `causeway dev`.
#[cfg(target_os = "linux")]
pub mod dev {
    use super::*;

    /// Runs `causeway dev`.
    ///
    /// # Errors
    /// See [`Failure`].
    pub async fn run(args: cli::DevArgs, output: &mut Output<'_>) -> Result<(), Failure> {
        commands::dev::run(args.into_live(), output).await
    }
}

/// `causeway node enrol`.
pub mod enrol {
    use super::*;

    /// Runs `causeway node enrol`.
    ///
    /// # Errors
    /// See [`Failure`].
    pub async fn run(args: &cli::EnrolArgs, output: &mut Output<'_>) -> Result<(), Failure> {
        crate::operate::enrol::run(&args.into_live(), output).await
    }
}

/// `causeway import`.
pub mod import {
    use super::*;

    /// Runs `causeway import`.
    ///
    /// # Errors
    /// See [`Failure`].
    pub fn run(command: cli::ImportCommand, output: &mut Output<'_>) -> Result<(), Failure> {
        commands::import::run(command.into_live(), output)
    }
}

/// `causeway mesh-key` and `operator-ca`.
pub mod keys {
    use super::*;

    /// Runs `causeway mesh-key`.
    ///
    /// # Errors
    /// See [`Failure`].
    pub fn mesh_key(command: cli::MeshKeyCommand, output: &mut Output<'_>) -> Result<(), Failure> {
        commands::keys::mesh_key(command.into_live(), output)
    }

    /// Runs `causeway operator-ca`.
    ///
    /// # Errors
    /// See [`Failure`].
    pub fn operator_ca(command: cli::OperatorCaCommand, output: &mut Output<'_>) -> Result<(), Failure> {
        commands::keys::operator_ca(command.into_live(), output)
    }
}

/// `causeway local`.
#[cfg(target_os = "linux")]
pub mod local {
    use super::*;

    /// Runs `causeway local`, without global options or environment variables.
    ///
    /// # Errors
    /// See [`Failure`].
    pub async fn run(command: cli::LocalCommand, output: &mut Output<'_>) -> Result<(), Failure> {
        commands::local::run(command.into_live(), &Settings::resolve(&cli::Global::default(), &|_| None)?.live(), output).await
    }
}

/// `causeway machine`.
pub mod machine {
    use super::*;

    adapter!(run, cli::MachineCommand, commands::machine::run);
}

/// `causeway node` and `region`.
pub mod node {
    use super::*;

    adapter!(run, cli::NodeCommand, commands::node::run);

    /// Runs `causeway node leave`.
    ///
    /// # Errors
    /// See [`Failure`].
    pub async fn leave(
        node: String,
        how: cli::DrainArgs,
        machine: &cli::LeaveArgs,
        settings: &Settings,
        output: &mut Output<'_>,
    ) -> Result<(), Failure> {
        commands::node::leave(node, how.into_live(), &machine.into_live(), &settings.live(), output).await
    }

    adapter!(run_region, cli::RegionCommand, commands::node::run_region);
}

/// `causeway presence`.
pub mod presence {
    use super::*;
    pub use crate::observe::presence::{Claim, Entry};

    adapter!(run, cli::PresenceCommand, commands::presence::run);
}

/// `causeway quicpipe`.
pub mod quicpipe {
    use super::*;

    adapter!(run, cli::QuicpipeCommand, commands::quicpipe::run);
}

/// `causeway raft`.
pub mod raft {
    use super::*;

    adapter!(run, cli::RaftCommand, commands::raft::run);
}

/// `causeway rollout`.
pub mod rollout {
    use super::*;

    adapter!(run, cli::RolloutArgs, crate::operate::rollout::run);
}

/// `causeway trace` and `ping`.
pub mod routing {
    use super::*;
    pub use crate::observe::trace::{Hop, Trace, Unanswered};

    /// Runs `causeway trace`.
    ///
    /// # Errors
    /// See [`Failure`].
    pub async fn trace(src: cli::KeyArg, dst: cli::KeyArg, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
        commands::routing::trace(src.into_live(), dst.into_live(), &settings.live(), output).await
    }

    /// Runs `causeway ping`.
    ///
    /// # Errors
    /// See [`Failure`].
    pub async fn ping(node: &str, times: u32, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
        commands::routing::ping(node, times, &settings.live(), output).await
    }
}

/// `causeway terraform`.
pub mod terraform {
    use super::*;

    /// Runs `causeway terraform`.
    ///
    /// # Errors
    /// See [`Failure`].
    pub fn run(command: cli::TerraformCommand, output: &mut Output<'_>) -> Result<(), Failure> {
        commands::terraform::run(command.into_live(), output)
    }
}

/// `causeway send` and `receive`.
pub mod transfer {
    use super::*;

    adapter!(send, cli::SendArgs, crate::tunnels::transfer::send);

    adapter!(receive, cli::ReceiveArgs, crate::tunnels::transfer::receive);
}

/// `causeway turbo`.
pub mod turbo {
    use super::*;

    adapter!(run, cli::TurboCommand, commands::turbo::run);
}

/// `causeway tx3`.
pub mod tx3 {
    use super::*;

    adapter!(run, cli::Tx3Command, commands::tx3::run);
}
