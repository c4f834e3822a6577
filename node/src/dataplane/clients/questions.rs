//! Connections that were asked for a sign of life, until their time to answer is over.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Instant;

use causeway_proto::derp::frame::Frame;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::connection::{ClientConnection, Delivery};
use crate::dataplane::forward::PacketTaker;
use crate::dataplane::pump::lanes::Outbox;

/// Questions under way, the one that is due first in front.
#[derive(Default)]
pub(super) struct Questions {
    asked: Mutex<VecDeque<(Instant, Arc<ClientConnection>)>>,
    news: Notify,
    /// Takes the packets that waited in vain.
    elsewhere: OnceLock<Weak<dyn PacketTaker<Delivery>>>,
}

impl std::fmt::Debug for Questions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Questions").field("asked", &self.asked.lock().len()).finish_non_exhaustive()
    }
}

impl Questions {
    /// Packets that wait in vain go to `router` from now on.
    pub(super) fn send_on(&self, router: Weak<dyn PacketTaker<Delivery>>) {
        // There is one.
        let _other = self.elsewhere.set(router);
    }

    /// Notes that `connection` was asked.
    pub(super) fn add(&self, connection: &Arc<ClientConnection>) {
        // One entry each is enough: it is looked at again as long as an answer is waited for.
        if connection.is_questioned.swap(true, Ordering::AcqRel) {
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

    /// Returns when the time of the oldest question is over. Cancel safe.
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

    /// Whoever has not answered in time is suspect: `pass_over` is told, and what waited for it goes to wherever the client is now. Returns how
    /// many are.
    pub(super) fn handle_timeout(&self, pass_over: impl Fn(&Arc<ClientConnection>), now: Instant) -> u64 {
        let mut suspect = 0;
        while let Some(connection) = self.pop_due(now) {
            connection.is_questioned.store(false, Ordering::Release);
            // It may have become suspect for another reason, while packets waited.
            if connection.proof.expire(now) || !connection.proof.is_proven() {
                suspect += 1;
                pass_over(&connection);
                if !self.send_elsewhere(&connection.outbox) {
                    connection.outbox.resume();
                }
            } else if connection.proof.is_asked() {
                // It has answered, and was asked again.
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

    /// What waits there goes to wherever its client is now; false if nobody knows.
    pub(super) fn send_elsewhere(&self, outbox: &Outbox<Frame, Delivery>) -> bool {
        let Some(router) = self.elsewhere.get().and_then(Weak::upgrade) else { return false };
        outbox.take_back().into_iter().for_each(|packet| router.take(packet));
        true
    }
}
