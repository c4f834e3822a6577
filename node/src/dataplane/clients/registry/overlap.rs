//! Keys that other nodes claim too: whether their connections here live, and where the client is now.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Instant;

use causeway_proto::key::NodePublic;
use causeway_proto::presence::Rank;

use super::Registry;
use crate::dataplane::clients::{ClientConnection, Delivery};
use crate::dataplane::forward::PacketTaker;

impl Registry {
    /// Another node claims `key`, and did so before: every connection of it here that was silent for long must prove that it lives.
    pub fn challenge(&self, key: &NodePublic, now: Instant) {
        self.claimed_elsewhere(key, Rank::default(), now);
    }

    /// Another node's claim of `key` is seen: every connection of it here must prove that it lives. If the claim is newer than the connection the
    /// client may have moved, whatever was heard until now.
    pub fn claimed_elsewhere(&self, key: &NodePublic, rank: Rank, now: Instant) {
        self.arrived(key);
        if !self.is_here(key) {
            return;
        }
        let shard = self.shard(key).lock();
        for connection in shard.get(key).into_iter().flat_map(|state| state.connections.iter()) {
            if connection.known_us.fetch_max(rank.clock_us, Ordering::Relaxed) >= rank.clock_us {
                connection.challenge(now);
            } else if connection.doubt(now) {
                self.questions.add(connection);
            }
        }
    }

    /// A claim of another node on `key` ended.
    pub fn released_elsewhere(&self, key: &NodePublic) {
        if self.is_here(key) && self.newest_elsewhere(key).is_none() {
            let shard = self.shard(key).lock();
            let connections = shard.get(key).into_iter().flat_map(|state| state.connections.iter());
            connections.for_each(|connection| connection.proof.set_contested(false));
        }
    }

    /// The greatest rank at which another node claims `key`, if any does.
    pub(in crate::dataplane::clients) fn newest_elsewhere(&self, key: &NodePublic) -> Option<Rank> {
        let view = &self.parts.view;
        let claims = view.claims(&(*key).into());
        claims.iter().filter(|claim| claim.node != view.own() && claim.is_usable()).map(|claim| claim.rank).max()
    }

    /// A packet is about to be written to `connection`. While its key has a newer connection here, or any elsewhere, it must give signs of life.
    pub fn note_delivery(&self, connection: &Arc<ClientConnection>) {
        let now = || tokio::time::Instant::now().into_std();
        let has_newer = connection.has_newer.load(Ordering::Relaxed);
        if connection.facts.can_ack_pings && connection.proof.must_ask(has_newer, now) && connection.ask(now()) {
            self.questions.add(connection);
        }
    }

    /// Packets that waited in vain for their connection to answer go to `router`, from now on.
    pub fn send_on(&self, router: Weak<dyn PacketTaker<Delivery>>) {
        self.questions.send_on(router);
    }

    /// Returns when a connection had its time to answer. Cancel safe.
    pub async fn answer_due(&self) {
        self.questions.due().await;
    }

    /// Connections that had their time to answer and did not are suspect; what waited for them is sent on.
    pub fn handle_timeout(&self, now: Instant) {
        let left_behind = self.questions.handle_timeout(|connection| self.pass_over(connection), now);
        self.metrics.left_behind.inc_by(left_behind);
    }

    /// The connection is suspect: if its client has another one here that is not, that one is active.
    fn pass_over(&self, connection: &Arc<ClientConnection>) {
        let mut shard = self.shard(&connection.facts.key).lock();
        let Some(state) = shard.get_mut(&connection.facts.key) else { return };
        if state.connections.active() != Some(connection) {
            return;
        }
        let other = state.connections.iter().find(|other| other.proof.is_proven()).cloned();
        if other.is_some_and(|other| state.connections.heard(&other)) {
            self.activate(state);
        }
    }
}
