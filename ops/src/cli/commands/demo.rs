//! `causeway demo`: a fleet, a tour of it, and nothing left behind.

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
    // Before anything is made: a signal from here on ends in taking everything down.
    let stop = interrupted()?;
    let ports = ProxyPorts::bind(node_names()).await?;
    let mut fleet = DemoFleet::new(args, &ports.overrides(), Progress::start("causeway demo"))?;
    let proxy = ports.serve(fleet.dir());
    let shown = stop
        .run_until_cancelled(async {
            let ready = fleet.bring_up().await?;
            tour::run_with_proxy(&fleet, Some(&proxy), &ready, !args.once, output).await
        })
        .await;
    let down = fleet.down().await;
    // Interrupting the demo is how it ends.
    shown.unwrap_or(Ok(()))?;
    Ok(down?)
}
