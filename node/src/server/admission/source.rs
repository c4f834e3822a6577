//! The interface to a service that decides on admission.

use std::time::Duration;

use futures::future::BoxFuture;

use super::{Applicant, Decision, Denial};

/// A source failed to decide. A stale approval may still be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    /// The decision if there is no stale approval.
    pub otherwise: Decision,
    /// The cause, for the log.
    pub why: String,
}

impl Failure {
    /// The response was not a valid answer, such as a proxy's error page or a login page. This never admits a new client, but
    /// recently admitted clients can still log in, and no connection is closed.
    pub(super) const fn unclear(denial: Denial, why: String) -> Self {
        Self { otherwise: Decision::Deny(denial), why }
    }
}

/// An admission service that is queried over a connection.
pub(crate) trait Source: Send + Sync + 'static {
    /// Queries the service. At most `QUERIES_MAX` calls are in progress at a time.
    fn ask(&self, applicant: Applicant) -> BoxFuture<'_, Result<Decision, Failure>>;

    /// The time limit for a query, including its wait in the queue.
    fn deadline(&self) -> Duration;

    /// The decision for a query that times out.
    fn unreachable(&self) -> Decision;

    /// The source's field in the configuration, which is also its metric label.
    fn label(&self) -> &'static str;
}
