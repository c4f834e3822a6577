//! Keeps a node in service that is nearly full, or cut off by its mesh key, while clients may know no other.

use std::time::Duration;

use super::takeover::Takeover;
use crate::base::lifecycle::health::Health;

const CHECK_PERIOD: Duration = Duration::from_secs(1);

/// The pause before the other nodes are asked again.
const RECHECK_PAUSE: Duration = Duration::from_secs(5);

/// Never returns.
pub(super) async fn run(takeover: Takeover, health: Health) {
    let status = &takeover.status;
    let last_resort = health.last_resort();
    loop {
        status.tick(CHECK_PERIOD).await;
        let others = if status.wrong_mesh_key().is_some() {
            status.probe_targets().iter().map(|target| target.node).filter(|node| *node != status.own()).collect()
        } else if health.is_full() {
            takeover.all_others()
        } else {
            continue;
        };
        let dependent = takeover.first_dependent(&others).await;
        if let Some(dependent) = &dependent
            && !last_resort.is_set()
        {
            tracing::info!(why = dependent.problem(), "this node accepts as many clients as it can, instead of withdrawing");
        }
        last_resort.set(dependent.is_some());
        tokio::time::sleep(RECHECK_PAUSE).await;
    }
}
