//! Finds out whether clients know another node, by disconnecting some of them.

use std::time::Duration;

use causeway_proto::id::NodeId;
use causeway_proto::key::NodePublic;
use causeway_proto::network::NetworkId;
use tokio::time::Instant;

use super::doors::OpenDoors;
use super::substitutes::Answer;
use super::takeover::Takeover;

/// With the time to reopen the listener, clients are refused for at most 20 s.
const DURATION: Duration = Duration::from_secs(19);
const CHECK_PERIOD: Duration = Duration::from_millis(100);

/// The most clients of a network that are disconnected. Some may be asleep.
const SAMPLE_LEN: usize = 16;

/// Refuses new clients, and waits until a client of each network in `risks` has moved. The error is for the operator.
pub(super) async fn run(takeover: &Takeover, doors: &OpenDoors, risks: Vec<Answer>) -> Result<(), String> {
    let deadline = Instant::now() + DURATION;
    doors.refuse_new().await;
    let mut waiting: Vec<_> = risks.iter().map(|risk| (risk, disconnect_sample(takeover, risk.network.id))).collect();
    loop {
        let targets = takeover.status.probe_targets().into_iter();
        let open: Vec<NodeId> =
            targets.filter(|target| target.is_open && target.node != takeover.status.own()).map(|target| target.node).collect();
        let has_moved = |key: &NodePublic| takeover.fleet.view.prefer(&(*key).into(), &|node| !open.contains(&node)).is_some();
        waiting.retain(|(_, sample)| !sample.is_empty() && !sample.iter().any(has_moved));
        let Some((risk, _)) = waiting.first() else { return Ok(()) };
        if Instant::now() >= deadline {
            return Err(format!("clients of network {} reached no other relay: {}", risk.network.name(), risk.remedy()));
        }
        takeover.status.tick(CHECK_PERIOD).await;
    }
}

fn disconnect_sample(takeover: &Takeover, network: NetworkId) -> Vec<NodePublic> {
    let mut sample = takeover.clients.real_connections();
    sample.retain(|connection| connection.network == network);
    // A client replaces only its home connection at once.
    sample.sort_by_key(|connection| !connection.is_preferred());
    sample.truncate(SAMPLE_LEN);
    for connection in &sample {
        takeover.clients.send_away(connection, "node_drained");
    }
    sample.iter().map(|connection| connection.facts().key).collect()
}
