//! `causeway dev`: runs a fleet in the foreground, or acts on one of its nodes from another process.

use serde::Serialize;
use tokio_util::sync::CancellationToken;

use crate::base::failure::Failure;
use crate::base::output::Output;
use crate::base::progress::Progress;
use crate::base::quote;
use crate::base::signals::interrupted;
use crate::cli::args::{DevAction, DevArgs, DevNode};
use crate::install::host::process::Stopped;
use crate::install::local::node;
use crate::install::ready::FleetReady;
use crate::sandbox::dev::{self, DevFleet, node_specs};
use crate::sandbox::options::DevRunArgs;
use crate::sandbox::program;
use crate::sandbox::sweeper;

/// Runs `causeway dev ...`.
pub(crate) async fn run(args: DevArgs, output: &mut Output<'_>) -> Result<(), Failure> {
    match args.action {
        None => run_fleet(&args.run, output).await,
        Some(DevAction::Stop(node)) => stop(&node, output).await,
        Some(DevAction::Kill(node)) => kill(&node, output).await,
        Some(DevAction::Start(node)) => start(&node, output).await,
        Some(DevAction::Sweep { leash, fleet, remove }) => Ok(sweeper::run(&leash, &fleet, remove.as_deref()).await?),
    }
}

async fn run_fleet(args: &DevRunArgs, output: &mut Output<'_>) -> Result<(), Failure> {
    // Install the handlers before anything is created, so that a signal always leads to a full cleanup.
    let stop = interrupted()?;
    let progress = Progress::start("causeway dev");
    let mut fleet = DevFleet::lay_out_nodes(args, node_specs(args)?, progress)?;
    let ran = serve(&mut fleet, &stop, output).await;
    let down = fleet.down().await;
    ran?;
    Ok(down?)
}

async fn serve(fleet: &mut DevFleet, stop: &CancellationToken, output: &mut Output<'_>) -> Result<(), Failure> {
    let Some(ready) = stop.run_until_cancelled(fleet.bring_up()).await else { return Ok(()) };
    let ready = ready?;
    output.one(&ready, || summary(&ready, fleet))?;
    stop.cancelled().await;
    Ok(())
}

fn summary(ready: &FleetReady, fleet: &DevFleet) -> String {
    let dir = quote::path(fleet.dir().path());
    let trust = quote::path(&ready.ca_file);
    let has_quicpipe = ready.nodes.first().is_some_and(|node| !node.quicpipe.is_empty());
    let send = if has_quicpipe { format!("           causeway send FILE --tls-ca {trust}\n") } else { String::new() };
    format!(
        "DERP map   {}   (CA certificate: {trust})\n\
         next       {}\n\
         \x20          causeway cluster status\n\
         \x20          causeway presence ls\n\
         \x20          causeway tunnel invite me | causeway login && causeway expose 22\n\
         {send}           causeway dev kill {} --dir {dir}\n\
         Press Ctrl-C to stop the fleet.\n",
        ready.derpmap_url,
        program::export_command(&ready.operator_socket),
        ready.nodes.last().map_or("a-1", |node| node.name.as_str()),
    )
}

#[derive(Serialize)]
struct Acted<'a> {
    node: &'a str,
    /// Whether the node was running before the command.
    ran: bool,
}

async fn stop(args: &DevNode, output: &mut Output<'_>) -> Result<(), Failure> {
    let (_, found) = dev::find(&args.dir, &args.node)?;
    let stopped = node::stop(&found).await?;
    let acted = Acted { node: &args.node, ran: stopped != Stopped::WasGone };
    let how = match stopped {
        Stopped::WasGone => "was not running",
        Stopped::Orderly => "is stopped",
        Stopped::Killed => "did not exit in time and was killed",
    };
    Ok(output.one(&acted, || format!("{} {how}", args.node))?)
}

async fn kill(args: &DevNode, output: &mut Output<'_>) -> Result<(), Failure> {
    let (_, found) = dev::find(&args.dir, &args.node)?;
    let ran = node::kill(&found).await?;
    let how = if ran { "was killed" } else { "was not running" };
    Ok(output.one(&Acted { node: &args.node, ran }, || format!("{} {how}", args.node))?)
}

async fn start(args: &DevNode, output: &mut Output<'_>) -> Result<(), Failure> {
    let (fleet, found) = dev::find(&args.dir, &args.node)?;
    let started = dev::start_again(&fleet, &found).await?;
    Ok(output.one(&started, || format!("{} is running: DERP {}, pid {}", started.name, started.listeners.derp, started.pid))?)
}
