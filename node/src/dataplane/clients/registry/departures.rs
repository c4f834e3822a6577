//! The claims and packets of drained clients that are reconnecting to another node.

use std::sync::Arc;
use std::time::{Duration, Instant};

use causeway_proto::key::NodePublic;
use tokio::time::{sleep, timeout};

use super::Registry;
use crate::base::lifecycle::clock::now;
use crate::dataplane::clients::departed::{Expired, PROPAGATION_DELAY, RECONNECT_TIMEOUT};
use crate::dataplane::clients::{ClientConnection, Delivery, NotKept};

impl Registry {
    /// Holds a drained client's packets until it reconnects, unless it is already connected elsewhere or no other node is live.
    pub(super) fn departs(&self, connection: &Arc<ClientConnection>) {
        let key = connection.facts.key;
        let (own, nodes) = (self.parts.view.own(), self.parts.view.live_nodes());
        let is_alone = nodes.borrow().iter().all(|node| *node == own);
        if !connection.facts.is_derper && !is_alone && self.newest_elsewhere(&key).is_none() {
            self.add_departure(connection);
        }
    }

    pub(super) fn add_departure(&self, connection: &ClientConnection) {
        self.departed.add(connection.facts.key, self.limits.load().lanes, &self.parts.pump, now());
    }

    /// Whether this node has drained the client and is still responsible for its packets.
    pub(crate) fn is_departing(&self, key: &NodePublic) -> bool {
        self.departed.contains(key)
    }

    /// Holds an unroutable packet if its destination is a drained client that is reconnecting.
    ///
    /// # Errors
    /// Returns the packet otherwise.
    pub(crate) fn keep_for_departed(&self, packet: Delivery) -> Result<(), NotKept> {
        self.departed.keep(packet)
    }

    /// Reroutes the packets held for a client that has reconnected, here or to another node.
    pub(super) fn arrived(&self, key: &NodePublic) {
        if let Some(kept) = self.departed.arrived(key, now()) {
            self.pending_checks.reroute(&kept);
            kept.close();
        }
    }

    /// Waits until the entry of a drained client expires. Cancel safe.
    pub(crate) async fn departed_due(&self) {
        self.departed.due().await;
    }

    /// Removes the expired entries of drained clients, releases their claims and drops any packets still held.
    pub(crate) fn forget_departed(&self, now: Instant) {
        for Expired { key, kept, has_left } in self.departed.forget(now) {
            let shard = self.shard(&key).lock();
            // A client that reconnected to this node owns the claim now.
            if has_left
                && !shard.contains_key(&key)
                && let Some(rank) = self.parts.owner_log.rank_of(&key.into())
            {
                self.parts.owner_log.release(key.into(), rank, true);
            }
            drop(shard);
            if let Some(kept) = kept {
                kept.close();
            }
        }
    }

    /// Waits until every drained client has reconnected or expired. After `patience`, expires the rest.
    pub(crate) async fn all_arrived(&self, patience: Duration) {
        if timeout(patience, self.departed.all_arrived()).await.is_err() {
            self.forget_departed(now() + RECONNECT_TIMEOUT);
        }
    }

    /// As [`Self::all_arrived`] without a timeout, and then waits until no node routes their packets here. The node can then stop
    /// without loss.
    pub(crate) async fn all_known_elsewhere(&self) {
        self.departed.all_arrived().await;
        sleep(PROPAGATION_DELAY).await;
    }
}
