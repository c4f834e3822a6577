//! Removes a node that has been stopped from its fleet, through the other nodes.

use std::time::Duration;

use causeway_proto::id::NodeId;
use causeway_rpc::v1;
use futures::future::join_all;
use tokio::time::Instant;

use super::Left;
use crate::base::failure::Failure;
use crate::base::poll::{Polled, poll};
use crate::client::api::Operator;
use crate::client::connection::{Asked, DEFAULT_TIMEOUT};
use crate::client::names::node_id_text;
use crate::operate::drain::ASK_INTERVAL;

/// How long the leader may list a stopped node. It forgets one that it never admitted after a minute.
const LISTED_MAX: Duration = Duration::from_secs(90);

/// Evicts the stopped node `name`, and returns once the leader among `others` no longer lists it. A node that the leader does not
/// list has no request to join pending. `id` is `None` if the node never served. Waits `patience` for a leader.
pub(crate) async fn remove(name: &str, id: Option<NodeId>, others: &[Asked], patience: Duration) -> Result<Left, Failure> {
    let (began, mut led) = (Instant::now(), Instant::now());
    let unconfirmed = |why: &str| Failure::Unreachable(format!("{name} is stopped, but may still be a member: {why}"));
    poll(ASK_INTERVAL, async || {
        let members: Vec<_> = join_all(others.iter().map(ask_member)).await.into_iter().flatten().collect();
        if members.is_empty() {
            return Ok(Polled::Done(Left::NoFleet));
        }
        let Some((mut leader, _, fleet)) = members.into_iter().find(|(_, own, fleet)| fleet.quorum && fleet.leader == *own)
        else {
            let failure = unconfirmed("none of the other nodes leads the fleet; start the voters, and run the command again");
            return Ok(Polled::pending_for(led, patience, Err(failure)));
        };
        led = Instant::now();
        let mut records = fleet.nodes.iter().filter_map(|summary| summary.node.as_ref());
        let Some(listed) = records.find(|record| id.map_or(record.name == name, |id| id.0 == record.node_id)) else {
            return Ok(Polled::Done(Left::Now));
        };
        // A failure is not final: a node that has drained itself is evicted by the fleet, even if changes must be signed.
        let evict =
            v1::EvictNodeRequest { node: node_id_text(listed.node_id), even_if_alive: id.is_some(), ..Default::default() };
        let why = match leader.evict_node(evict).await {
            Ok(_) => "the leader still lists it".to_owned(),
            Err(status) => status.message().to_owned(),
        };
        Ok(Polled::pending_for(began, LISTED_MAX, Err(unconfirmed(&why))))
    })
    .await
}

/// A connection to `node`, its ID and its fleet. `None` unless it runs and is in a fleet.
async fn ask_member(node: &Asked) -> Option<(Operator, u64, v1::ClusterStatus)> {
    let mut operator = node.open(DEFAULT_TIMEOUT).await.ok()?;
    let own = operator.node_status().await.ok()?.node?.node_id;
    let fleet = operator.cluster_status().await.ok().filter(|fleet| !fleet.fleet_id.is_empty())?;
    Some((operator, own, fleet))
}
