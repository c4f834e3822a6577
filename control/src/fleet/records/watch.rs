//! Follows the records as Raft applies them on this node.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::raft::fleet_state::FleetState;
use crate::raft::state_machine::FleetView;

/// How long a caller waits for this node to apply a change that the leader has committed.
const APPLY_TIMEOUT: Duration = Duration::from_secs(6);

/// One reader's subscription to the store.
#[derive(Debug, Clone)]
pub(crate) struct RecordWatch(watch::Receiver<Arc<FleetView>>);

impl RecordWatch {
    /// Reports the changes from now on.
    pub(super) fn new(mut applied: watch::Receiver<Arc<FleetView>>) -> Self {
        applied.mark_unchanged();
        Self(applied)
    }

    /// Returns `None` until the node has the state of a fleet.
    pub(crate) fn current(&self) -> Option<Arc<FleetState>> {
        let state = Arc::clone(&self.0.borrow().fleet);
        if state.fleet_id.is_empty() { None } else { Some(state) }
    }

    /// Waits until the records may have changed. Cancel safe.
    pub(crate) async fn changed(&mut self) {
        if self.0.changed().await.is_err() {
            // The control plane has stopped.
            std::future::pending::<()>().await;
        }
    }

    /// Waits up to `APPLY_TIMEOUT` until `is_applied` holds on this node. A timeout is not an error, because the change is
    /// already committed.
    pub(crate) async fn wait_until(mut self, is_applied: &(dyn Fn(&FleetState) -> bool + Sync)) {
        let applied = async {
            loop {
                let state = Arc::clone(&self.0.borrow_and_update().fleet);
                if is_applied(&state) || self.0.changed().await.is_err() {
                    return;
                }
            }
        };
        drop(tokio::time::timeout(APPLY_TIMEOUT, applied).await);
    }
}
