//! How a node stops. Its clients either move to another node, or wait for the next process.

use std::time::Duration;

use causeway_control::status::ProbeTarget;
use causeway_proto::id::NodeId;
use tokio::time::timeout;

use super::doors::OpenDoors;
use super::substitutes::{Answer, Held};
use super::takeover::Takeover;
use crate::admin::usage::Handover;

/// How long a shutdown waits to learn whether other nodes accept clients. The node serves meanwhile.
const DECISION_DEADLINE: Duration = Duration::from_millis(500);

impl Takeover {
    /// Whether all clients would reach another node at once if this one refused them. Otherwise they keep dialling this one for
    /// six seconds or more, and a restart costs them less than a drain.
    pub(super) async fn can_move(&self) -> bool {
        let others = self.all_others();
        let connections = self.clients.real_connections();
        let [neighbours, _] = self.fleet.others();
        if self.is_behind_proxy && !self.shares_balancer_with(&neighbours) {
            return false;
        }
        if connections.is_empty() {
            return !others.is_empty();
        }
        if neighbours.is_empty() && connections.iter().any(|connection| connection.is_confined()) {
            return false;
        }
        // Without a link, the operator is trusted to have delivered the map of this region.
        let has_entry = |answer: &Answer| answer.held == Held::InSameRegion || (!answer.is_linked() && answer.has_neighbour);
        let in_use = self.clients.networks_in_use();
        let candidates = if neighbours.is_empty() { others } else { neighbours };
        let answers = self.substitutes(&candidates).await;
        !answers.is_empty() && answers.iter().filter(|answer| in_use.contains(&answer.network.id)).all(has_entry)
    }

    /// Whether a shutdown leaves clients with nothing but the next process.
    pub(super) async fn are_clients_left_waiting(&self) -> bool {
        !self.clients.real_connections().is_empty() && timeout(DECISION_DEADLINE, self.can_move()).await != Ok(true)
    }

    fn shares_balancer_with(&self, neighbours: &[NodeId]) -> bool {
        let targets = self.status.probe_targets();
        let Some(own) = targets.iter().find(|target| target.node == self.status.own()) else { return false };
        let shares =
            |other: &ProbeTarget| other.entry.host_name == own.entry.host_name && other.entry.derp_port == own.entry.derp_port;
        targets.iter().any(|other| neighbours.contains(&other.node) && shares(other))
    }
}

/// Prepares the exit while DERP clients are still served, and disconnects them last.
pub(super) async fn relay_until_exit(takeover: &Takeover, doors: &OpenDoors, handover: &Handover) {
    let Takeover { admin, clients, .. } = takeover;
    tokio::join!(admin.hand_over_leadership(), doors.drain_all_but_derp());
    handover.before_exit().await;
    admin.expect_restart();
    clients.let_go_in_a_hurry().await;
}
