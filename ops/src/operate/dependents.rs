//! Keeps a node from leaving the fleet while clients, or a `causeway link`, know no other node.

use std::time::Duration;

use anyhow::anyhow;
use causeway_proto::id::NodeId;
use causeway_rpc::v1;
use tokio::time::Instant;

use super::drain::{FORCE_HINT, TURN_INTERVAL, undone};
use crate::base::failure::Failure;
use crate::base::output::{note, one_line};
use crate::base::poll::{Polled, poll};
use crate::client::api::Operator;

/// How long to wait for a new DERP map to be delivered. `causeway link` polls every 30 s, and may wait another 15 s before it
/// restarts Headscale.
pub(super) const LINK_WAIT: Duration = Duration::from_secs(100);

/// How long `leave` waits.
pub(super) struct Patience {
    pub(super) for_links: Duration,
    /// How long to wait for other nodes to return to service.
    pub(super) for_nodes: Duration,
    /// The command is rerun automatically when its connection breaks, so it must not repeat a trial drain that has failed.
    pub(super) is_unattended: bool,
}

/// Returns when the node may be drained, at least on trial: such a drain is undone if the clients reach no other node.
/// Disconnects no client.
pub(super) async fn wait_until_free(operator: &mut Operator, node: &v1::NodeRecord, patience: Patience) -> Result<(), Failure> {
    let name = &node.name;
    let started = Instant::now();
    poll(TURN_INTERVAL, async || {
        let status = operator.dependents(NodeId(node.node_id)).await?;
        // A drained node has no dependents.
        let v1::Dependents { clients, links, .. } = status.dependents.unwrap_or_default();
        if patience.is_unattended && !status.undone.is_empty() {
            note(&format!("{name} has just tried to move its clients; wait a minute before you run the command again"));
            return Err(undone(name, &status.undone));
        }
        let waits_for_links = started.elapsed() < patience.for_links;
        let worst = clients.iter().filter(|clients| clients.is_certain).min_by_key(|clients| clients.is_being_delivered);
        let notice = if let Some(worst) = worst {
            let problem = one_line(&worst.problem);
            if worst.is_being_delivered && waits_for_links {
                format!("{name} is waiting until its clients have the new DERP map")
            } else if started.elapsed() < patience.for_nodes && is_another_away(operator, node).await? {
                format!("{name} is waiting: {problem}")
            } else {
                return Err(anyhow!("{name} keeps serving, because {problem}; {FORCE_HINT}").into());
            }
        } else if let Some(network) = links.first() {
            let problem = format!("the link of network {} knows no other node", one_line(network));
            if !waits_for_links {
                note(&format!("warning: {problem}: give it a new token from `causeway token link`"));
                return Ok(Polled::Done(()));
            }
            format!("{name} is waiting: {problem} yet")
        } else {
            return Ok(Polled::Done(()));
        };
        Ok(Polled::pending().noting(notice))
    })
    .await
}

/// Warns of the clients that the eviction of a running node may cut off. Returns whether it certainly would.
pub(crate) async fn warn_before_eviction(operator: &mut Operator, node: &v1::NodeRecord) -> bool {
    // A node that does not answer must remain evictable.
    let status = operator.dependents(NodeId(node.node_id)).await.unwrap_or_default();
    let clients = status.dependents.unwrap_or_default().clients;
    for clients in &clients {
        note(&format!("warning: {}: {}", node.name, one_line(&clients.problem)));
    }
    clients.iter().any(|clients| clients.is_certain)
}

async fn is_another_away(operator: &mut Operator, node: &v1::NodeRecord) -> Result<bool, Failure> {
    let is_other = |summary: &&v1::NodeSummary| summary.node.as_ref().is_some_and(|other| other.node_id != node.node_id);
    Ok(operator.cluster_status().await?.nodes.iter().filter(is_other).any(|other| !other.availability().works()))
}
