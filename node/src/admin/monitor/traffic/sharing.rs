//! Copies each node's traffic samples to its peers, so that any node can report the fleet's recent traffic after another has
//! died.

use std::collections::BTreeMap;
use std::time::Duration;

use causeway_control::PeerChannel;
use causeway_proto::id::NodeId;
use causeway_proto::time::whole_us;
use causeway_rpc::wire::monitor::traffic_sync_client::TrafficSyncClient;
use causeway_rpc::wire::monitor::{NodeTraffic, ShareTrafficRequest, TrafficCopies};
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::Status;

use super::history::PERIOD_US;
use crate::admin::monitor::Monitor;
use crate::admin::replication;
use crate::base::lifecycle::clock::wall_clock_us;

/// About how many peers get samples in each period. A node with more peers sends to each less often.
const PEERS_PER_PERIOD: u64 = 8;

impl Monitor {
    pub(in crate::admin::monitor) async fn share_traffic(&self) {
        // When the latest successful exchange with each peer began.
        let exchanged = &Mutex::new(BTreeMap::<NodeId, Instant>::new());
        let exchange = |peer: NodeId, channel: PeerChannel| async move {
            let (began, nodes) = (Instant::now(), self.others.all());
            let since_last = exchanged.lock().get(&peer).map(Instant::elapsed);
            let pause_us = nodes.others().count() as u64 / PEERS_PER_PERIOD * PERIOD_US;
            if since_last.is_some_and(|since_last| whole_us(since_last) < pause_us) {
                return Ok(());
            }
            self.exchange_traffic(channel, since_last).await?;
            let mut exchanged = exchanged.lock();
            exchanged.insert(peer, began);
            exchanged.retain(|node, _| nodes.get(*node).is_some());
            Ok(())
        };
        replication::run(&self.others, self.traffic.subscribe(), |latest| latest.busy_samples, exchange).await;
    }

    /// Sends the samples since the last exchange with this peer. The first exchange sends all, and fetches the peer's copies.
    async fn exchange_traffic(&self, channel: PeerChannel, since_last: Option<Duration>) -> Result<(), Status> {
        let at_us = wall_clock_us();
        let mut samples = self.traffic.of(self.status.own());
        if let Some(since_last) = since_last {
            // A sample is taken a little after its time, so the last exchange may have missed it.
            samples.retain(|sample| at_us.saturating_sub(sample.at_us) <= whole_us(since_last).saturating_add(PERIOD_US));
        }
        let request = ShareTrafficRequest { at_us, samples, wants_copies: since_last.is_none() };
        let copies = TrafficSyncClient::new(channel).share(request).await?.into_inner();
        let now_us = wall_clock_us();
        for copy in &copies.nodes {
            if let Ok(node) = copy.node_id.parse() {
                self.traffic.merge(node, &copy.samples, copies.at_us, now_us);
            }
        }
        Ok(())
    }

    /// Stores the samples of `caller`. The copies in the answer leave out the nodes that the caller can ask itself.
    pub(in crate::admin::monitor) fn receive_traffic(&self, caller: NodeId, request: &ShareTrafficRequest) -> TrafficCopies {
        let at_us = wall_clock_us();
        self.traffic.merge(caller, &request.samples, request.at_us, at_us);
        let mut nodes = Vec::new();
        if request.wants_copies {
            let known = self.others.all();
            for node in self.traffic.nodes() {
                let is_up = known.get(node).is_some_and(|entry| self.others.is_up(entry));
                if node == caller || node == known.own() || !is_up {
                    nodes.push(NodeTraffic { node_id: node.to_string(), samples: self.traffic.of(node) });
                }
            }
        }
        TrafficCopies { at_us, nodes }
    }
}
