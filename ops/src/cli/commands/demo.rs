//! `causeway demo`: starts a fleet, runs a guided tour, and cleans up.

use crate::base::failure::Failure;
use crate::base::output::Output;
use crate::base::progress::Progress;
use crate::base::signals::interrupted;
use crate::sandbox::demo::bring_up::{DemoFleet, node_names};
use crate::sandbox::demo::mesh_proxy::ProxyPorts;
use crate::sandbox::demo::tour;
use crate::sandbox::options::DemoArgs;

/// Runs `causeway demo`.
pub(crate) async fn run(args: &DemoArgs, output: &mut Output<'_>) -> Result<(), Failure> {
    // Install the handlers before anything is created, so that a signal always leads to a full cleanup.
    let stop = interrupted()?;
    let ports = ProxyPorts::bind(node_names()).await?;
    let mut fleet = DemoFleet::new(args, &ports.overrides(), Progress::start("causeway demo"))?;
    let proxy = ports.serve(fleet.dir());
    let shown = stop
        .run_until_cancelled(async {
            let ready = fleet.bring_up().await?;
            tour::run(&fleet, &proxy, &ready, !args.once, output).await
        })
        .await;
    let down = fleet.down().await;
    // An interrupt is the normal way to end the demo.
    shown.unwrap_or(Ok(()))?;
    Ok(down?)
}
