//! `causeway ui`: serves the read-only web console on this machine.

use std::net::SocketAddr;

use crate::base::failure::Failure;
use crate::base::output::{Output, note};
use crate::base::signals::interrupted;
use crate::client::connection::Settings;
use crate::client::monitor::FleetClient;
use crate::observe::ui::Console;

pub(super) async fn run(address: SocketAddr, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let console = Console::bind(FleetClient::connect(settings).await?, address).await?;
    let (stop, url) = (interrupted()?, console.url());
    output.event(&serde_json::json!({ "url": url }), || url.clone())?;
    note("serving the console; press Ctrl-C to stop");
    stop.run_until_cancelled(console.serve()).await.unwrap_or(Ok(()))
}
