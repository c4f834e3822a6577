//! `causeway node rejoin`: makes a node discard its copy of the fleet's state and join again, as after a split.

use std::time::Duration;

use causeway_proto::tunnel::ticket::Kind;
use causeway_rpc::v1;
use serde::Serialize;
use tokio::time::Instant;

use crate::base::failure::Failure;
use crate::base::output::Output;
use crate::base::poll::{Polled, poll};
use crate::client::connection::Settings;
use crate::client::names::node_id_text;
use crate::client::token::TokenClient;

/// The wait without `--timeout`. It is enough for a restart, and for the fleet to notice that the node's old identity
/// is gone.
const WAIT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Serialize)]
struct Rejoined {
    fleet_id: String,
    node_id: String,
}

pub(super) async fn run(
    accept_loss: bool,
    token: Option<&str>,
    settings: &Settings,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let token = token.map(|token| TokenClient::new(Kind::Join, token)).transpose()?;
    let deadline = Instant::now() + settings.limit.unwrap_or(WAIT);
    let mut operator = settings.open().await?;
    let before = operator.node_status().await?;
    // Check the token first, because the node cannot return to its old side.
    let token_fleet_id = match &token {
        Some(token) => token.approve(&before.node.unwrap_or_default(), false, settings.timeout).await?,
        None => String::new(),
    };
    let is_outside = accept_loss && before.fleet_id.is_empty();
    let first_epoch = match operator.rejoin_node(v1::RejoinNodeRequest { accept_loss, token_fleet_id }).await {
        Ok(_) => before.epoch + 1,
        // The node has no state to discard, and lacks at most a token.
        Err(status) if is_outside && status.code() == tonic::Code::FailedPrecondition => match token {
            Some(_) => before.epoch,
            None => {
                let remedy = "If a closed fleet keeps this node out, add `--token -`, with a token from `causeway token join`";
                return Err(anyhow::anyhow!("{}. {remedy}", status.message()).into());
            }
        },
        Err(status) => return Err(status.into()),
    };
    drop(operator);
    let node = poll(POLL_INTERVAL, async || match rejoined(settings, first_epoch, token.as_ref()).await {
        Ok(node) => Ok(Polled::Done(node)),
        Err(cause) => {
            let late = Failure::Late(format!("the node has not joined yet, and keeps trying: {cause}"));
            Ok(Polled::pending_until(deadline, Err(late)))
        }
    })
    .await?;
    Ok(output.one(&node, || format!("joined the fleet {} as node {}", node.fleet_id, node.node_id))?)
}

/// Succeeds once the node has reached `first_epoch` and is a member. Uses `token` for it once it runs with its new identity.
async fn rejoined(settings: &Settings, first_epoch: u64, token: Option<&TokenClient>) -> Result<Rejoined, Failure> {
    let mut operator = settings.open().await?;
    let status = operator.node_status().await?;
    let cluster = operator.get_cluster_status(v1::GetClusterStatusRequest {}).await?.into_inner();
    let (record, is_restarted) = (status.node.unwrap_or_default(), status.epoch >= first_epoch);
    if let Some(token) = token.filter(|_| is_restarted && cluster.fleet_id.is_empty()) {
        token.approve(&record, true, settings.timeout).await?;
    }
    let id = record.node_id;
    let own = cluster.nodes.iter().find(|summary| summary.node.as_ref().is_some_and(|node| node.node_id == id));
    if is_restarted && !cluster.fleet_id.is_empty() && own.is_some_and(|own| own.role() != v1::RaftRole::None) {
        Ok(Rejoined { fleet_id: cluster.fleet_id, node_id: node_id_text(id) })
    } else {
        Err(Failure::Late(cluster.problems.join("; ")))
    }
}
