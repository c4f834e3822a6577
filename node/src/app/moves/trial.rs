//! Finds out whether clients know another node, by disconnecting some of them.

use std::sync::Arc;
use std::time::Duration;

use causeway_control::Status;
use causeway_proto::key::NodePublic;
use causeway_proto::network::NetworkId;
use tokio::time::Instant;

use super::facts::NetworkFacts;
use crate::dataplane::clients::Registry;
use crate::server::listener::gate::Gate;
use crate::server::protocol::claims::Fleet;
use crate::server::protocol::context::NodeContext;

/// How long a trial waits for clients to move. Including the time to reopen the listener, clients are refused for at most 20 s.
const DURATION: Duration = Duration::from_secs(19);
const CHECK_PERIOD: Duration = Duration::from_millis(100);

/// The most clients of a network that are disconnected. Several are needed, because some may be asleep.
const SAMPLE_LEN: usize = 16;

#[derive(Clone)]
pub(super) struct Trial {
    clients: Arc<Registry>,
    fleet: Fleet,
    gate: Arc<Gate>,
    status: Status,
}

impl Trial {
    pub(super) fn new(node: &NodeContext) -> Self {
        Self {
            clients: Arc::clone(&node.clients),
            fleet: node.fleet(),
            gate: Arc::clone(&node.gate),
            status: node.status.clone(),
        }
    }

    /// Waits until a client of each of the `networks` has moved. The listener must be closing. The error is for the operator.
    pub(super) async fn run(&self, networks: &[NetworkFacts]) -> Result<(), String> {
        let deadline = Instant::now() + DURATION;
        self.gate.settled().await;
        let mut waiting: Vec<_> = networks.iter().map(|network| (network, self.disconnect_sample(network.id))).collect();
        loop {
            let others = self.status.availabilities();
            let is_no_arrival = |node| node == self.status.own() || !others.get(&node).is_some_and(|other| other.works());
            let has_moved = |key: &NodePublic| self.fleet.view.prefer(&(*key).into(), &is_no_arrival).is_some();
            waiting.retain(|(_, sample)| !sample.is_empty() && !sample.iter().any(has_moved));
            let Some((network, _)) = waiting.first() else { return Ok(()) };
            if Instant::now() >= deadline {
                return Err(format!("clients of network {} reached no other relay: {}", network.name, network.remedy()));
            }
            self.status.tick(CHECK_PERIOD).await;
        }
    }

    fn disconnect_sample(&self, network: NetworkId) -> Vec<NodePublic> {
        let mut sample = self.clients.real_connections();
        sample.retain(|connection| connection.network == network);
        // Prefer home connections, because a client reconnects immediately only to its home region.
        sample.sort_by_key(|connection| !connection.is_preferred());
        sample.truncate(SAMPLE_LEN);
        for connection in &sample {
            self.clients.send_away(connection, "node_drained");
        }
        sample.iter().map(|connection| connection.facts().key).collect()
    }
}
