//! Finds the nodes that serve clients although none of their reports arrive, as when the mesh port is blocked both ways.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use causeway_control::ProbeTarget;
use causeway_proto::id::NodeId;
use futures::future::join_all;
use tokio::time::Instant;

use super::Prober;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between logins at a node that sends no reports.
const LOGIN_INTERVAL: Duration = Duration::from_secs(5);

/// Keeps `Status::cut_off` current, so that no operator request has to wait for a dead node. Never returns.
pub(super) async fn watch(prober: Arc<Prober>) {
    let mut next_logins: BTreeMap<NodeId, Instant> = BTreeMap::new();
    loop {
        prober.status.tick(CHECK_INTERVAL).await;
        let targets = prober.status.probe_targets();
        let down: BTreeSet<NodeId> = targets.iter().filter(|target| !target.is_running).map(|target| target.node).collect();
        for (node, _) in next_logins.extract_if(.., |node, _| !down.contains(node)) {
            prober.status.set_isolated(node, false);
        }

        let now = Instant::now();
        let due: Vec<NodeId> = down.into_iter().filter(|node| next_logins.get(node).is_none_or(|at| *at <= now)).collect();
        next_logins.extend(due.iter().map(|node| (*node, now + LOGIN_INTERVAL)));
        join_all(due.into_iter().map(|node| check(&prober, &targets, node))).await;
    }
}

async fn check(prober: &Prober, all: &[ProbeTarget], node: NodeId) {
    prober.status.set_isolated(node, prober.serves_in_isolation(all, node).await);
}
