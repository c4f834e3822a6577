//! Tests a new reverse proxy before its address enters the DERP map. Undoing the change later would close the port that the proxy
//! forwards to, and cut off clients that already use the proxy.

use std::time::Duration;

use anyhow::anyhow;
use tokio::time::Instant;

use crate::base::failure::Failure;
use crate::base::poll::{Polled, poll};
use crate::install::config::Config;
use crate::install::setup::proxy;
use crate::observe::doctor;

/// Waits until the reverse proxy of `config` forwards every path and header that clients need.
pub(super) async fn await_proxy(config: &Config, wait: Duration) -> Result<(), Failure> {
    let relay = proxy::entry(config);
    let client = doctor::client(None)?;
    let deadline = Instant::now() + wait;
    poll(proxy::RETRY_PAUSE, async || {
        let why = if let Some(endpoint) = proxy::find_proxy(&client, &relay).await {
            match proxy::faults_at(&client, &endpoint).await {
                Some(faults) if faults.are_fatal => faults.text,
                _ => return Ok(Polled::Done(())),
            }
        } else {
            format!(
                "no proxy passes https://{}:{}/derp to the node: add the block above, check the site's certificate, and reload the proxy",
                relay.host_name, relay.derp_port
            )
        };
        let notice = format!("waiting: {why}");
        Ok(Polled::pending_until(deadline, Err(anyhow!(why).into())).noting(notice))
    })
    .await
}
