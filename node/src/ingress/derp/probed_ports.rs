//! Records at which of the node's ports a prober has logged in.

use std::collections::BTreeSet;

use tokio::sync::watch;

/// The ports at which a prober has logged in. Clones share the set.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProbedPorts(watch::Sender<BTreeSet<u16>>);

impl ProbedPorts {
    pub(super) fn record(&self, port: u16) {
        self.0.send_if_modified(|ports| ports.insert(port));
    }

    /// Completes once a prober has logged in at `port` since this last completed. Cancel safe.
    pub(crate) async fn next_login(&self, port: u16) {
        drop(self.0.subscribe().wait_for(|ports| ports.contains(&port)).await);
        self.0.send_if_modified(|ports| ports.remove(&port));
    }
}
