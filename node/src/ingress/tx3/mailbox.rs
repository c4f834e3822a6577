//! The queue of messages for one target's control stream. Senders never block, and an empty queue holds no buffer.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use causeway_proto::tx3::{Notice, Record, RefusalCode};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Maximum notices queued for one target. Further initiators for that target are refused.
const NOTICES_MAX: usize = 1024;

/// Why the relay closes a control stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Farewell {
    /// The target has registered again.
    Replaced,
    /// The target's certificate is no longer allowed to register.
    NotAllowed,
    /// The target's invitation or token is no longer valid.
    Revoked,
    /// The target's invitation has expired according to this node, which may have missed an extension.
    Unconfirmed,
    /// Tunnels are disabled.
    Disabled,
    /// An operator disconnected the target.
    Kicked,
    /// The relay is draining or shutting down. Open streams may continue for this long.
    GoAway(Duration),
}

impl Farewell {
    pub(super) fn record(self) -> Record {
        match self {
            Self::Replaced => Record::Refused(RefusalCode::REPLACED),
            Self::NotAllowed => Record::Refused(RefusalCode::NOT_ALLOWED),
            Self::Unconfirmed => Record::Refused(RefusalCode::UNCONFIRMED),
            Self::Revoked => Record::Refused(RefusalCode::CREDENTIAL_REJECTED),
            Self::Disabled => Record::Refused(RefusalCode::DISABLED),
            Self::Kicked => Record::GoAway { grace_ms: 0, reason: "an operator disconnected this target".to_owned() },
            Self::GoAway(grace) => Record::GoAway {
                grace_ms: u32::try_from(grace.as_millis()).unwrap_or(u32::MAX),
                reason: "the relay is draining or shutting down".to_owned(),
            },
        }
    }
}

#[derive(Debug, Default)]
struct Mailbox {
    pending: Mutex<Pending>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct Pending {
    notices: VecDeque<Notice>,
    farewell: Option<Farewell>,
}

/// Queues messages for one target.
#[derive(Clone, Debug, Default)]
pub(super) struct MailboxSender(Arc<Mailbox>);

/// The control stream's end of the queue.
#[derive(Debug)]
pub(super) struct MailboxReceiver(Arc<Mailbox>);

/// The next message for a target.
#[derive(Debug)]
pub(super) enum Outgoing {
    /// An initiator is waiting.
    Notice(Notice),
    /// The final message.
    Farewell(Farewell),
}

impl MailboxSender {
    pub(super) fn new() -> (Self, MailboxReceiver) {
        let mailbox = Self::default();
        let receiver = MailboxReceiver(Arc::clone(&mailbox.0));
        (mailbox, receiver)
    }

    /// Returns false if the queue is full.
    pub(super) fn send(&self, notice: Notice) -> bool {
        let mut pending = self.0.pending.lock();
        if pending.notices.len() >= NOTICES_MAX {
            return false;
        }
        pending.notices.push_back(notice);
        drop(pending);
        self.0.changed.notify_one();
        true
    }

    /// Ends the control stream; queued notices are discarded.
    pub(super) fn close(&self, farewell: Farewell) {
        self.0.pending.lock().farewell = Some(farewell);
        self.0.changed.notify_one();
    }
}

impl MailboxReceiver {
    /// The next message, if there is one.
    pub(super) fn try_next(&self) -> Option<Outgoing> {
        let mut pending = self.0.pending.lock();
        if let Some(farewell) = pending.farewell {
            return Some(Outgoing::Farewell(farewell));
        }
        let notice = pending.notices.pop_front()?;
        if pending.notices.is_empty() {
            pending.notices = VecDeque::new();
        }
        Some(Outgoing::Notice(notice))
    }

    /// Waits for the next message. Cancel safe.
    pub(super) async fn next(&self) -> Outgoing {
        loop {
            if let Some(message) = self.try_next() {
                return message;
            }
            self.0.changed.notified().await;
        }
    }
}
