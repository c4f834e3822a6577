//! The claims and packets of clients that are on their way to another node.

use std::sync::Arc;
use std::time::{Duration, Instant};

use causeway_proto::key::NodePublic;
use tokio::time::{sleep, timeout};

use super::Registry;
use crate::dataplane::clients::departed::{Forgotten, KNOWN_AFTER, ON_THE_WAY};
use crate::dataplane::clients::{ClientConnection, Delivery, NotKept};

impl Registry {
    /// The client of this connection is asked to go. If it is connected nowhere else, its packets wait here until it is.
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

    /// Whether this node has let the client go, and still answers for its packets.
    pub(crate) fn has_let_go(&self, key: &NodePublic) -> bool {
        self.departed.contains(key)
    }

    /// Keeps a packet that nobody has a way for, if its client is on its way.
    ///
    /// # Errors
    /// The packet, if it is not.
    pub fn keep_for_departed(&self, packet: Delivery) -> Result<(), NotKept> {
        self.departed.keep(packet)
    }

    /// A client has arrived, here or at another node: what waited for it follows.
    pub(super) fn arrived(&self, key: &NodePublic) {
        if let Some(kept) = self.departed.arrived(key, now()) {
            self.questions.send_elsewhere(&kept);
            kept.close();
        }
    }

    /// Returns when somebody's time to arrive is over. Cancel safe.
    pub async fn departed_due(&self) {
        self.departed.due().await;
    }

    /// Waits no longer for whoever has not arrived by now, and ends the claims of those that have.
    pub fn forget_departed(&self, now: Instant) {
        for Forgotten { key, kept, has_left } in self.departed.forget(now) {
            let shard = self.shard(&key).lock();
            // One who has come back here has a claim of his own.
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

    /// Returns when all clients that were let go have arrived, or are given up; waits no longer than `patience`, and gives up the others then.
    pub async fn all_arrived(&self, patience: Duration) {
        if timeout(patience, self.departed.all_arrived()).await.is_err() {
            self.forget_departed(now() + ON_THE_WAY);
        }
    }

    /// The same without a limit, and until no node sends their packets here any more: whoever drains this node may end it then.
    pub async fn all_known_elsewhere(&self) {
        self.departed.all_arrived().await;
        sleep(KNOWN_AFTER).await;
    }
}

fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}
