//! Applies presence events to the local clients.
//!
//! Checks the liveness of a connection when another node claims its key, and notifies clients of disconnected peers and of
//! clones. Announces the clients of other nodes to watching derpers.

use std::sync::Arc;
use std::time::Instant;

use causeway_control::presence::{EventBatch, GoneTimers, PresenceEvent, PresenceView};
use causeway_proto::id::NodeId;
use causeway_proto::key::NodePublic;
use tokio::sync::broadcast::error::RecvError;
use tokio_util::sync::CancellationToken;

use super::clones::CloneWatch;
use super::registry::Registry;
use crate::base::lifecycle::clock::now;

/// Processes the events of `view` from the time of this call until cancelled.
pub(crate) fn follow(
    registry: Arc<Registry>,
    view: Arc<PresenceView>,
    own: NodeId,
    cancel: CancellationToken,
) -> impl Future<Output = ()> + Send + 'static {
    let mut events = view.subscribe();
    let clones = CloneWatch::new(Arc::clone(&registry), Arc::clone(&view), own);
    let mut follower = Follower { registry, view, own, timers: GoneTimers::default(), clones };
    async move {
        loop {
            let due = follower.timers.poll_timeout().map(|(due, _)| due);
            let registry = Arc::clone(&follower.registry);
            tokio::select! {
                () = cancel.cancelled() => return,
                // Cancel safe: a batch that was not returned stays in the channel.
                received = events.recv() => match received {
                    Ok(batch) => follower.apply(&batch, now()),
                    Err(RecvError::Lagged(_)) => follower.catch_up(now()),
                    Err(RecvError::Closed) => return,
                },
                () = sleep_until(due) => follower.send_peer_gone(now()),
                () = registry.answer_due() => registry.handle_timeout(now()),
                () = registry.departed_due() => registry.forget_departed(now()),
                () = sleep_until(follower.clones.poll_timeout()) => follower.clones.handle_timeout(now()),
            }
        }
    }
}

struct Follower {
    registry: Arc<Registry>,
    view: Arc<PresenceView>,
    own: NodeId,
    timers: GoneTimers,
    clones: CloneWatch,
}

impl Follower {
    fn apply(&mut self, batch: &EventBatch, now: Instant) {
        let mut nodes_changed = false;
        for event in batch.iter() {
            match event {
                PresenceEvent::Claimed { key, .. }
                | PresenceEvent::Released { key, .. }
                | PresenceEvent::LastClaimGone { key, .. } => {
                    // Claims of other protocols do not concern DERP clients.
                    if let Some(client) = key.client() {
                        self.apply_to(client, event, now);
                    }
                }
                // Only the watching derpers need an update here. `CloneWatch` rechecks periodically by itself.
                PresenceEvent::OwnerLost { .. } | PresenceEvent::OwnerBack { .. } | PresenceEvent::RegionLearnt { .. } => {
                    nodes_changed = true;
                }
                _ => {}
            }
        }
        if nodes_changed {
            self.registry.all_changed_elsewhere();
        }
    }

    fn apply_to(&mut self, client: NodePublic, event: &PresenceEvent, now: Instant) {
        match *event {
            PresenceEvent::Claimed { rank, .. } => {
                self.timers.handle_claimed(&client);
                if rank.node != self.own {
                    self.registry.changed_elsewhere(&client);
                    self.registry.claimed_elsewhere(&client, rank, now);
                }
                self.clones.look_at(client, now);
            }
            PresenceEvent::Released { rank, .. } => {
                if rank.node != self.own {
                    self.registry.changed_elsewhere(&client);
                    self.registry.released_elsewhere(&client);
                }
                self.clones.look_at(client, now);
            }
            PresenceEvent::LastClaimGone { clean, .. } => self.gone(client, clean, now),
            _ => {}
        }
    }

    fn gone(&mut self, client: NodePublic, clean: bool, now: Instant) {
        if self.timers.handle_gone(client, clean, rand::random(), now) {
            self.registry.peer_gone().peer_gone(client);
        }
    }

    /// Recovers from missed events by rechecking every key that matters to this node.
    fn catch_up(&mut self, now: Instant) {
        for source in self.registry.peer_gone().sources() {
            if !self.view.has_valid_claim(&source.into()) {
                self.gone(source, false, now);
            }
        }
        self.registry.all_changed_elsewhere();
        for key in self.registry.keys() {
            if let Some(rank) = self.registry.newest_elsewhere(&key) {
                self.registry.claimed_elsewhere(&key, rank, now);
                self.clones.look_at(key, now);
            }
        }
    }

    fn send_peer_gone(&mut self, now: Instant) {
        for client in self.timers.handle_timeout(|client| self.view.has_valid_claim(&(*client).into()), now) {
            self.registry.peer_gone().peer_gone(client);
        }
    }
}

async fn sleep_until(due: Option<Instant>) {
    match due {
        Some(due) => tokio::time::sleep_until(due.into()).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests;
