//! Liveness checks for keys that other nodes also claim, which decide where the client is now.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Instant;

use causeway_proto::key::NodePublic;
use causeway_proto::presence::Rank;

use super::Registry;
use crate::dataplane::clients::{ClientConnection, Delivery};
use crate::dataplane::forward::PacketTaker;

impl Registry {
    /// Handles an older claim of `key` by another node: local connections that have long been idle must prove that they are live.
    pub fn challenge(&self, key: &NodePublic, now: Instant) {
        self.claimed_elsewhere(key, Rank::default(), now);
    }

    /// Handles another node's claim of `key`. If it is newer than a local connection, the client may have moved, so that
    /// connection is checked however recently it was active. Otherwise as [`Self::challenge`].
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
                self.pending_checks.add(connection);
            }
        }
    }

    /// Handles the release of another node's claim on `key`.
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

    /// Must be called before queueing a packet for `connection`. Pings it if it has been silent, and its key has a newer local
    /// connection or a connection to another node.
    pub(crate) fn note_delivery(&self, connection: &Arc<ClientConnection>) {
        let now = || tokio::time::Instant::now().into_std();
        let has_newer = connection.has_newer.load(Ordering::Relaxed);
        if connection.facts.can_ack_pings && connection.proof.must_ask(has_newer, now) && connection.ask(now()) {
            self.pending_checks.add(connection);
        }
    }

    /// Sets the router that reroutes the packets held for suspect connections and drained clients.
    pub(crate) fn send_on(&self, router: Weak<dyn PacketTaker<Delivery>>) {
        self.pending_checks.send_on(router);
    }

    /// Waits for the next deadline of a liveness check. Cancel safe.
    pub(crate) async fn answer_due(&self) {
        self.pending_checks.due().await;
    }

    /// Marks the connections that missed their deadline suspect, and reroutes their held packets.
    pub fn handle_timeout(&self, now: Instant) {
        let left_behind = self.pending_checks.handle_timeout(|connection| self.on_suspect(connection), now);
        self.metrics.left_behind.inc_by(left_behind);
    }

    /// If the suspect `connection` is active, activates another local connection of its key that is not suspect.
    fn on_suspect(&self, connection: &Arc<ClientConnection>) {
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
