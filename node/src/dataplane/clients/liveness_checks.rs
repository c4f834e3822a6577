//! The deadlines of pending liveness checks.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Instant;

use causeway_proto::derp::frame::Frame;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::connection::{ClientConnection, Delivery};
use crate::dataplane::forward::PacketTaker;
use crate::dataplane::pump::queues::Outbox;

/// Pending liveness checks, earliest deadline first.
#[derive(Default)]
pub(super) struct PendingChecks {
    asked: Mutex<VecDeque<(Instant, Arc<ClientConnection>)>>,
    news: Notify,
    /// Reroutes the packets held for a connection that failed its check.
    elsewhere: OnceLock<Weak<dyn PacketTaker<Delivery>>>,
}

impl std::fmt::Debug for PendingChecks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PendingChecks").field("asked", &self.asked.lock().len()).finish_non_exhaustive()
    }
}

impl PendingChecks {
    /// Sets the router that reroutes held packets.
    pub(super) fn send_on(&self, router: Weak<dyn PacketTaker<Delivery>>) {
        // A node has only one router.
        let _other = self.elsewhere.set(router);
    }

    /// Tracks the check that was just started on `connection`.
    pub(super) fn add(&self, connection: &Arc<ClientConnection>) {
        // One entry per connection suffices: it is added again if a later check is pending when it expires.
        if connection.has_pending_check.swap(true, Ordering::AcqRel) {
            return;
        }
        let due = connection.proof.answer_due();
        let mut asked = self.asked.lock();
        let place = asked.partition_point(|(other, _)| *other <= due);
        asked.insert(place, (due, Arc::clone(connection)));
        if place == 0 {
            self.news.notify_one();
        }
    }

    /// Waits for the earliest deadline. Cancel safe.
    pub(super) async fn due(&self) {
        loop {
            let oldest = self.asked.lock().front().map(|(due, _)| *due);
            let Some(due) = oldest else {
                self.news.notified().await;
                continue;
            };
            tokio::select! {
                () = tokio::time::sleep_until(due.into()) => return,
                () = self.news.notified() => {}
            }
        }
    }

    /// Marks the connections that missed their deadline suspect, calls `on_suspect` for each, and reroutes their held packets.
    /// Returns their number.
    pub(super) fn handle_timeout(&self, on_suspect: impl Fn(&Arc<ClientConnection>), now: Instant) -> u64 {
        let mut suspect = 0;
        while let Some(connection) = self.pop_due(now) {
            connection.has_pending_check.store(false, Ordering::Release);
            // It may have become suspect for another reason while packets were held.
            if connection.proof.expire(now) || !connection.proof.is_proven() {
                suspect += 1;
                on_suspect(&connection);
                if !self.reroute(&connection.outbox) {
                    connection.outbox.resume();
                }
            } else if connection.proof.is_asked() {
                // It answered, and a new check has started.
                self.add(&connection);
            } else {
                connection.outbox.resume();
            }
        }
        suspect
    }

    fn pop_due(&self, now: Instant) -> Option<Arc<ClientConnection>> {
        let mut asked = self.asked.lock();
        asked.front().is_some_and(|(due, _)| *due <= now).then(|| asked.pop_front().map(|(_, connection)| connection)).flatten()
    }

    /// Reroutes the packets in `outbox`. Returns false if there is no router.
    pub(super) fn reroute(&self, outbox: &Outbox<Frame, Delivery>) -> bool {
        let Some(router) = self.elsewhere.get().and_then(Weak::upgrade) else { return false };
        outbox.take_back().into_iter().for_each(|packet| router.take(packet));
        true
    }
}
