//! The metrics port: plain HTTP for monitoring, separate from the client listeners and their
//! limits.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::{Ended, Port, Site};
use crate::base::lifecycle::runtimes::adopt;
use crate::base::lifecycle::tasks::Tasks;
use crate::dataplane::limits::connections::Refusal;
use crate::server::listener::refusal::RefusalReason;

/// The port's name.
pub(crate) const METRICS: &str = Port::Metrics.label();

/// The most concurrent connections, and how long each may last.
const CONNECTIONS_MAX: usize = 32;
const CONNECTION_DEADLINE: Duration = Duration::from_secs(60);

/// Serves the connections of the metrics port.
#[derive(Debug)]
pub(crate) struct MetricsPort {
    site: Arc<Site>,
    runtime: Handle,
    tasks: Tasks,
    connections: Arc<Semaphore>,
}

impl MetricsPort {
    /// Answers from `site`, on `runtime`.
    #[must_use]
    pub(crate) fn new(site: Arc<Site>, runtime: Handle, tasks: Tasks) -> Self {
        Self { site, runtime, tasks, connections: Arc::new(Semaphore::new(CONNECTIONS_MAX)) }
    }

    /// Serves an accepted socket in a new task.
    pub(crate) fn take(&self, socket: std::net::TcpStream, remote: SocketAddr) {
        let site = Arc::clone(&self.site);
        let refused = move |reason| site.metrics.refused(METRICS, reason);
        let Ok(place) = Arc::clone(&self.connections).try_acquire_owned() else {
            return refused(RefusalReason::Limit(Refusal::Total));
        };
        let Ok(socket) = adopt(&self.runtime, socket) else { return refused(RefusalReason::Reactor) };
        let (site, cancel) = (Arc::clone(&self.site), self.tasks.cancel.clone());
        let serve = async move {
            let by = Instant::now() + CONNECTION_DEADLINE;
            let served = cancel.run_until_cancelled(super::serve(socket, Port::Metrics, &site, remote, by)).await;
            if let Some(Ended::Closed(Some(reason))) = served {
                refused(reason);
            }
            drop(place);
        };
        self.tasks.spawn_on(&self.runtime, serve);
    }
}
