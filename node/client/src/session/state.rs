//! The state of one end of a tunnel or file transfer session: why it failed, and how progress is shown to the user.

use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// How long a wait must last before the user is shown a message.
const QUIET_WAIT: Duration = Duration::from_secs(2);

/// Why a session has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Abort {
    /// This end gave up. The peer is sent the reason.
    Here(String),
    /// The peer gave up, for this reason.
    ByPeer(String),
}

/// One end of a session, which outlives its connections. Clones share the state.
#[derive(Clone, Debug)]
pub struct Session {
    abort: watch::Sender<Option<Abort>>,
    announce: fn(&str),
    /// Counts the open side connections.
    pub(super) sides: TaskTracker,
    /// Cancelled once a side connection has been given this end's failure to send.
    pub(super) is_reported: CancellationToken,
    /// Cancelled once the peer has sent its list of relays, or it is clear that it will not.
    pub(super) has_relays: CancellationToken,
}

impl Session {
    /// Creates a session that calls `announce` to show messages to the user.
    #[must_use]
    pub fn new(announce: fn(&str)) -> Self {
        Self {
            abort: watch::Sender::default(),
            announce,
            sides: TaskTracker::new(),
            is_reported: CancellationToken::new(),
            has_relays: CancellationToken::new(),
        }
    }

    /// Fails the session. Only the first reason is kept.
    pub fn abort(&self, abort: Abort) {
        self.abort.send_modify(|first| *first = first.take().or(Some(abort)));
    }

    /// Returns why the session has failed, if it has.
    #[must_use]
    pub fn failure(&self) -> Option<Abort> {
        self.abort.borrow().clone()
    }

    /// Waits until this end gives up, and returns the reason.
    pub async fn aborted_here(&self) -> String {
        let Some(Abort::Here(reason)) = self.aborted().await else { return pending().await };
        reason
    }

    /// Waits until the peer gives up, and returns the reason.
    pub async fn aborted_by_peer(&self) -> String {
        let Some(Abort::ByPeer(reason)) = self.aborted().await else { return pending().await };
        reason
    }

    pub(super) async fn aborted(&self) -> Option<Abort> {
        self.abort.subscribe().wait_for(Option::is_some).await.ok()?.clone()
    }

    /// Fails the session, and waits until its side connections have delivered the reason or timed out. Returns whether there was
    /// a side connection to send it on.
    pub async fn close(&self, reason: &str) -> bool {
        self.abort(Abort::Here(reason.to_owned()));
        self.sides.close();
        self.announcing(|| "waiting for the other end to disconnect".to_owned(), self.sides.wait()).await;
        self.is_reported.is_cancelled()
    }

    /// Waits for `future`. If that takes a while, shows `message` meanwhile.
    pub async fn announcing<T>(&self, message: impl FnOnce() -> String, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        if let Ok(done) = timeout(QUIET_WAIT, &mut future).await {
            return done;
        }
        self.announce(&message());
        future.await
    }

    /// Shows a message to the user.
    pub fn announce(&self, message: &str) {
        (self.announce)(message);
    }
}
