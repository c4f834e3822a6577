//! Keeps a restart from overlapping with other operators' maintenance.

use std::time::Duration;

use anyhow::anyhow;
use causeway_rpc::v1::DrainStage;
use tokio::time::Instant;

use crate::base::failure::Failure;
use crate::base::output::one_line;
use crate::base::poll::{Polled, poll};
use crate::base::quote;
use crate::client::api::Operator;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum wait for other maintenance to end. It is long enough for a node that has just returned to release its lease.
const TURN_WAIT: Duration = Duration::from_secs(15);

/// Waits until a restart would not interfere with any node's maintenance.
pub(super) async fn await_turn(operator: &mut Operator, wait: Duration) -> Result<(), Failure> {
    let deadline = Instant::now() + wait.min(TURN_WAIT);
    poll(POLL_INTERVAL, async || {
        let Some((node, why)) = maintenance(operator).await? else { return Ok(Polled::Done(())) };
        let obstacle = one_line(&format!("{node} is in maintenance ({why})"));
        let node = quote::operand(&node);
        let late = anyhow!(
            "{obstacle}: wait until that has ended, or end it with `causeway node undrain {node}`; if that node is gone, evict it"
        );
        Ok(Polled::pending_until(deadline, Err(late.into())).noting(format!("waiting: {obstacle}")))
    })
    .await
}

/// The name of a node in maintenance, and the reason.
async fn maintenance(operator: &mut Operator) -> Result<Option<(String, String)>, Failure> {
    let own = operator.drain_status("").await?;
    let fleet = operator.cluster_status().await?;
    let (id, why) = match fleet.leases.iter().find(|lease| lease.node_id != own.node_id) {
        // This node is draining or drained, and a restart would end the drain.
        _ if own.stage() != DrainStage::Serving => (own.node_id, own.why),
        Some(lease) => (lease.node_id, lease.why.clone()),
        None => return Ok(None),
    };
    let mut nodes = fleet.nodes.into_iter().filter_map(|summary| summary.node);
    Ok(nodes.find(|node| node.node_id == id).map(|node| (node.name, why)))
}
