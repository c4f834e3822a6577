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

/// Defines the function `$name`, which converts a released command and any settings, and passes them to `$live`.
macro_rules! adapter {
    (fn $name:ident($command:ty) => $live:path) => {
        /// Runs `command`.
        ///
        /// # Errors
        /// See [`Failure`].
        pub fn $name(command: $command, output: &mut Output<'_>) -> Result<(), Failure> {
            $live(command.into_live(), output)
        }
    };
    (async fn $name:ident($command:ty, &Settings) => $live:path) => {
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

    adapter!(async fn run(cli::ClusterCommand, &Settings) => commands::cluster::run);
}

/// `causeway completion` and `version`.
pub mod completion {
    pub use crate::cli::commands::completion::{print, version};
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

    adapter!(async fn run(cli::DerpmapCommand, &Settings) => commands::derpmap::run);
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

    adapter!(fn run(cli::ImportCommand) => commands::import::run);
}

/// `causeway mesh-key` and `operator-ca`.
pub mod keys {
    use super::*;

    adapter!(fn mesh_key(cli::MeshKeyCommand) => commands::keys::mesh_key);

    adapter!(fn operator_ca(cli::OperatorCaCommand) => commands::keys::operator_ca);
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

    adapter!(async fn run(cli::MachineCommand, &Settings) => commands::machine::run);
}

/// `causeway node` and `region`.
pub mod node {
    use super::*;

    adapter!(async fn run(cli::NodeCommand, &Settings) => commands::node::run);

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

    adapter!(async fn run_region(cli::RegionCommand, &Settings) => commands::node::run_region);
}

/// `causeway presence`.
pub mod presence {
    use super::*;
    pub use crate::observe::presence::{Claim, Entry};

    adapter!(async fn run(cli::PresenceCommand, &Settings) => commands::presence::run);
}

/// `causeway quicpipe`.
pub mod quicpipe {
    use super::*;

    adapter!(async fn run(cli::QuicpipeCommand, &Settings) => commands::quicpipe::run);
}

/// `causeway raft`.
pub mod raft {
    use super::*;

    adapter!(async fn run(cli::RaftCommand, &Settings) => commands::raft::run);
}

/// `causeway rollout`.
pub mod rollout {
    use super::*;

    adapter!(async fn run(cli::RolloutArgs, &Settings) => crate::operate::rollout::run);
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

    adapter!(fn run(cli::TerraformCommand) => commands::terraform::run);
}

/// `causeway send` and `receive`.
pub mod transfer {
    use super::*;

    adapter!(async fn send(cli::SendArgs, &Settings) => crate::tunnels::transfer::send);

    adapter!(async fn receive(cli::ReceiveArgs, &Settings) => crate::tunnels::transfer::receive);
}

/// `causeway turbo`.
pub mod turbo {
    use super::*;

    adapter!(async fn run(cli::TurboCommand, &Settings) => commands::turbo::run);
}

/// `causeway tx3`.
pub mod tx3 {
    use super::*;

    adapter!(async fn run(cli::Tx3Command, &Settings) => commands::tx3::run);
}
