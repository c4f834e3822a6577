//! `causeway machine here`: what the other subcommands run on the machine itself.

use std::time::Duration;

use anyhow::{Context, anyhow};

use crate::cli::HereCommand;
use crate::command::drain;
use crate::command::stdio::standard_input;
use crate::connect::{DEFAULT_SOCKET, Settings};
use crate::machine::spec::{Settled, Wanted};
use crate::machine::{host, service};
use crate::output::Output;
use crate::text;

/// What a machine is told is no longer.
const WANTED_LEN_MAX: usize = 1 << 20;
/// How long a node may take to serve after a restart.
const SERVE_WAIT: Duration = Duration::from_secs(60);

pub(super) async fn run(command: HereCommand, settings: &Settings, output: &mut Output<'_>) -> anyhow::Result<()> {
    match command {
        HereCommand::Settle => {
            let text = text::read_stdin(WANTED_LEN_MAX).context("standard input")?;
            // Without what was read: it holds the mesh key.
            let wanted: Wanted = serde_json::from_str(&text).map_err(|error| {
                anyhow!("invalid machine specification on standard input (line {}, column {})", error.line(), error.column())
            })?;
            let settled = Settled { has_next_mesh_key: host::settle(&wanted).await? };
            Ok(output.raw(&serde_json::to_vec(&settled)?)?)
        }
        HereCommand::Vouch { name } => Ok(output.raw(&serde_json::to_vec(&host::vouch(&name)?)?)?),
        HereCommand::Restart => host::restart(SERVE_WAIT).await,
        // Nobody shall be drained later for an apply that was interrupted while it waited for its turn.
        HereCommand::Leave { name, how } => {
            let mut input = standard_input()?;
            tokio::select! {
                left = drain::go(&name, DEFAULT_SOCKET.into(), &how, settings) => Ok(left?),
                None = input.recv() => Err(anyhow!("cancelled: the SSH session has closed")),
            }
        }
        HereCommand::Remove => host::remove().await,
        HereCommand::Supervise => service::supervise().await,
    }
}
