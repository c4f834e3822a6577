//! `causeway machine here`: the steps that the other `machine` subcommands run on the remote machine, over SSH.

use std::os::unix::fs::chown;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow};
use futures::StreamExt;
use rustix::fs::Mode;
use tokio::net::{UnixListener, UnixStream};
use tokio_stream::wrappers::UnixListenerStream;

use crate::base::output::Output;
use crate::base::signals::stop_requested;
use crate::base::stdio::standard_input;
use crate::base::text;
use crate::cli::args::HereCommand;
use crate::client::connection::{DEFAULT_SOCKET, Settings, Target};
use crate::install::host::service;
use crate::install::machine::here;
use crate::install::machine::spec::{Settled, Wanted};
use crate::install::machine::ssh::connect_stdio;
use crate::operate::leave;

/// Maximum size of the machine specification on standard input.
const WANTED_LEN_MAX: usize = 1 << 20;
/// How long a node may take to serve after a restart.
const SERVE_WAIT: Duration = Duration::from_secs(60);

pub(super) async fn run(command: HereCommand, settings: &Settings, output: &mut Output<'_>) -> anyhow::Result<()> {
    match command {
        HereCommand::Settle => {
            let text = text::read_stdin(WANTED_LEN_MAX).context("standard input")?;
            // The error must not quote the input, which contains the mesh key.
            let wanted: Wanted = serde_json::from_str(&text).map_err(|error| {
                anyhow!("invalid machine specification on standard input (line {}, column {})", error.line(), error.column())
            })?;
            let settled = Settled { has_next_mesh_key: here::settle(&wanted).await? };
            Ok(output.raw(&serde_json::to_vec(&settled)?)?)
        }
        HereCommand::Vouch { name } => Ok(output.raw(&serde_json::to_vec(&here::vouch(&name)?)?)?),
        HereCommand::Restart => here::restart(SERVE_WAIT).await,
        // Abort when standard input closes, so that an interrupted apply does not drain the node later, once it gets
        // the lease.
        HereCommand::Leave { name, how } => {
            let mut input = standard_input()?;
            tokio::select! {
                left = leave::go(&name, DEFAULT_SOCKET.into(), &how, settings) => Ok(left?),
                None = input.recv() => Err(anyhow!("cancelled: the SSH session has closed")),
            }
        }
        HereCommand::Remove => here::remove().await,
        HereCommand::Supervise => service::supervise().await,
        HereCommand::Connect => match &settings.target {
            Ok(Target::Socket(socket)) => connect_stdio(socket).await,
            _ => connect_stdio(Path::new(DEFAULT_SOCKET)).await,
        },
        HereCommand::Forward { path } => forward_operator(&path, output).await,
    }
}

/// Listens on `socket`, which only the user who invoked sudo can open, and forwards its connections to the operator socket.
/// Prints a line once it listens.
async fn forward_operator(socket: &Path, output: &mut Output<'_>) -> anyhow::Result<()> {
    let user =
        std::env::var("SUDO_UID").ok().and_then(|uid| uid.parse().ok()).context("SUDO_UID is not set: run this with sudo")?;
    let (mut input, stop) = (standard_input()?, stop_requested()?);
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    let listener = UnixListener::bind(socket).with_context(|| socket.display().to_string())?;
    let _removed_on_drop = tempfile::TempPath::try_from_path(socket)?;
    chown(socket, Some(user), None)?;
    output.raw(b"\n")?;
    let forward = UnixListenerStream::new(listener).for_each_concurrent(None, async |client| {
        // Errors are not reported here: the client sees its connection close.
        if let (Ok(mut client), Ok(mut node)) = (client, UnixStream::connect(DEFAULT_SOCKET).await) {
            drop(tokio::io::copy_bidirectional(&mut client, &mut node).await);
        }
    });
    tokio::select! {
        () = forward => {}
        None = input.recv() => {}
        _ = stop => {}
    }
    Ok(())
}
