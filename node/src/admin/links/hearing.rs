//! Checks whether real clients on other machines still reach this node.
//!
//! If they do, failed probes by other nodes point to a fault on the path between the servers. If all clients have stopped
//! answering, that confirms the probes.
//!
//! An idle client sends nothing, so it must be pinged. That would wake phones, so it happens only while a probe fails.

use std::sync::Arc;
use std::time::{Duration, Instant};

use causeway_proto::derp::frame::Frame;
use rand::seq::IndexedRandom;

use crate::dataplane::clients::ClientConnection;

/// Clients are pinged once all of them have been silent for this long.
const SILENCE_BEFORE_PING: Duration = Duration::from_secs(10);
const ANSWER_TIME: Duration = Duration::from_secs(5);
/// The most clients that are pinged in one round.
const PINGS_MAX: usize = 8;

#[derive(Default)]
pub(super) struct Hearing {
    doubted_since: Option<Instant>,
    /// Whether clients have been pinged since any of them last sent something. Reset when the probes pass again.
    has_pinged: bool,
}

impl Hearing {
    /// Whether the last [`Self::check`] failed because clients have stopped answering, and not because there were none.
    pub(super) const fn has_pinged(&self) -> bool {
        self.has_pinged
    }

    /// Returns whether clients still reach the node. Call this every second, with `is_doubted` set while probes of this node
    /// fail.
    ///
    /// Until the clients have had time to answer, an open connection suffices. Otherwise the node would lose its position in the
    /// map as soon as the probes began to fail.
    pub(super) fn check(
        &mut self,
        connections: &[Arc<ClientConnection>],
        is_outside: impl Fn(&ClientConnection) -> bool,
        is_doubted: bool,
        now: Instant,
    ) -> bool {
        self.doubted_since = is_doubted.then(|| self.doubted_since.unwrap_or(now));
        self.has_pinged &= is_doubted;
        let has_client = || connections.iter().any(|connection| is_outside(connection));
        let Some(doubted_since) = self.doubted_since else { return has_client() };
        let has_heard_within = |time: Duration| {
            let Some(since) = now.checked_sub(time) else { return has_client() };
            connections.iter().any(|connection| connection.proof().is_heard_since(since) && is_outside(connection))
        };
        if has_heard_within(SILENCE_BEFORE_PING) {
            self.has_pinged = false;
            return true;
        }
        let outside: Vec<_> = connections.iter().filter(|connection| is_outside(connection)).collect();
        self.has_pinged |= !outside.is_empty();
        for connection in outside.choose_multiple(&mut rand::rng(), PINGS_MAX) {
            // Unlike `send`, this does not close a connection whose queue is full.
            let _unanswered = connection.outbox().push_control(Frame::Ping { data: rand::random() });
        }
        (!outside.is_empty() && now < doubted_since + ANSWER_TIME) || has_heard_within(SILENCE_BEFORE_PING + ANSWER_TIME)
    }
}
