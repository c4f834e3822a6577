//! Forms the fleet without an operator, for `enrolment.bootstrap_expect`.

use std::time::Duration;

use causeway_control::Handles;
use causeway_rpc::v1;

/// How long one attempt waits for the other nodes.
const ATTEMPT_MS: u64 = 10_000;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Returns once this node is in a fleet. Every node may do this at once, because `init_cluster` is idempotent.
pub(super) fn form_fleet(control: &Handles, expected_nodes: u32) -> impl Future<Output = ()> + use<> {
    let (admin, status) = (control.admin.clone(), control.status.clone());
    async move {
        let mut logged = String::new();
        while status.fleet_id().is_empty() {
            let request = v1::InitClusterRequest { expected_nodes, wait_ms: ATTEMPT_MS, ..Default::default() };
            match admin.form_fleet(request).await.map_err(|error| error.to_string()) {
                Ok(formed) => tracing::info!(fleet = formed.fleet_id, "the fleet is formed"),
                Err(error) if error != logged => {
                    tracing::info!(expected_nodes, error, "waiting to form the fleet");
                    logged = error;
                }
                Err(_) => {}
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}
