//! Tracks the pending disk syncs of the Raft log, to detect a stalled disk and to apply backpressure to appends.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

/// The disk has stalled if a sync takes this long.
const STALL_TIME: Duration = Duration::from_secs(8);

/// Maximum number of pending syncs.
///
/// `raft-log` blocks the calling thread, and with it the control plane, once its writer has 1,024 requests queued. Each append
/// also causes a request for the commit marker.
const PENDING_MAX: usize = 256;

/// When each pending sync was requested. They finish in that order.
#[derive(Debug, Clone, Default)]
pub(crate) struct Syncs(watch::Sender<VecDeque<Instant>>);

/// A guard that counts as one pending sync until it is dropped.
pub(super) struct PendingSync(Syncs);

impl Syncs {
    pub(super) fn begin(&self) -> PendingSync {
        self.0.send_modify(|pending| pending.push_back(Instant::now()));
        PendingSync(self.clone())
    }

    pub(super) async fn wait_for_room(&self) {
        drop(self.0.subscribe().wait_for(|pending| pending.len() < PENDING_MAX).await);
    }

    pub(super) fn is_idle(&self) -> bool {
        self.0.borrow().is_empty()
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.0.borrow().front().is_some_and(|oldest| oldest.elapsed() >= STALL_TIME)
    }
}

impl Drop for PendingSync {
    fn drop(&mut self) {
        self.0.0.send_if_modified(|pending| pending.pop_front().is_some());
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stalled_disk_is_noticed_and_holds_back_appends() {
        let syncs = Syncs::default();
        let pending: Vec<PendingSync> = (0..PENDING_MAX).map(|_| syncs.begin()).collect();
        assert!(!syncs.is_stalled());
        assert!(timeout(STALL_TIME, syncs.wait_for_room()).await.is_err() && syncs.is_stalled());
        let _recent = syncs.begin();
        drop(pending);
        assert!(!syncs.is_stalled() && timeout(STALL_TIME, syncs.wait_for_room()).await.is_ok());
    }
}
