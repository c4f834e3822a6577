//! The interface to a service that decides on admission.

use std::time::Duration;

use futures::future::BoxFuture;

use super::{Applicant, Decision, Denial};

/// A source failed to decide: an old yes still counts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// Holds if there is no old yes.
    pub otherwise: Decision,
    /// For the log.
    pub why: String,
}

impl Failure {
    /// Something answered that is not the source, or not well: a proxy while the source restarts, a login page. Never a yes, but whoever was
    /// let in lately need not suffer, and no connection ends for it.
    pub(super) const fn unclear(denial: Denial, why: String) -> Self {
        Self { otherwise: Decision::Deny(denial), why }
    }
}

/// Somebody who decides and must be asked over a connection.
pub trait Source: Send + Sync + 'static {
    /// Asks. Not called more often than `ASKING_MAX` at a time.
    fn ask(&self, applicant: Applicant) -> BoxFuture<'_, Result<Decision, Failure>>;

    /// How long that may take in all, waiting for a turn included.
    fn deadline(&self) -> Duration;

    /// What a question is answered with that was not answered in time.
    fn unreachable(&self) -> Decision;

    /// Its field in the configuration, and its metric label.
    fn label(&self) -> &'static str;
}
