//! Tracks a task of `causeway link` that retries by itself, so that a lasting failure can be reported to the fleet.

use causeway_proto::outage::{LOCAL_GRACE, Outage, REMOTE_GRACE};
use causeway_proto::text::printable;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::base::failure::Failure;

#[derive(Default)]
pub(super) struct Job(watch::Sender<Outage>);

impl Job {
    pub(super) fn succeeded(&self) {
        self.0.send_modify(Outage::end);
    }

    /// Records a failed attempt. `effect` says what the failure means for the operator.
    pub(super) fn failed(&self, effect: &str, failure: &Failure) {
        // Report a rejected key or a wrong setting sooner, because it does not go away by itself.
        let grace = if matches!(failure, Failure::Usage(_)) { LOCAL_GRACE } else { REMOTE_GRACE };
        let why = format!("{effect}: {}", printable(&failure.to_string()));
        self.0.send_modify(|outage| outage.failed(why, grace, Instant::now().into_std()));
    }

    /// Whether the latest attempt has failed.
    pub(super) fn is_failing(&self) -> bool {
        self.0.borrow().is_ongoing()
    }

    pub(super) fn problem(&self) -> Option<String> {
        self.0.borrow().lasting().map(str::to_owned)
    }
}
