//! Records the ports at which a prober (a node's test client) has logged in to this node.

use std::collections::BTreeSet;

use tokio::sync::watch;

/// The ports at which a prober has logged in. Clones share the set.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProbedPorts(watch::Sender<BTreeSet<u16>>);

impl ProbedPorts {
    pub(super) fn record(&self, port: u16) {
        self.0.send_if_modified(|ports| ports.insert(port));
    }

    /// Waits for a prober to log in at `port`. A login since the last completed call also counts. Cancel safe.
    pub(crate) async fn next_login(&self, port: u16) {
        drop(self.0.subscribe().wait_for(|ports| ports.contains(&port)).await);
        self.0.send_if_modified(|ports| ports.remove(&port));
    }
}
