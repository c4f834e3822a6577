//! Tracks a background job that retries by itself, and raises a warning while it keeps failing.

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use causeway_proto::checks::{Code, Finding};
use causeway_proto::outage::{LOCAL_GRACE, Outage, REMOTE_GRACE};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The state of one job. Cheap to clone. `Health::add_job` reports it.
#[derive(Debug, Clone)]
pub(crate) struct Job {
    code: Code,
    /// What the job does, worded to complete "it keeps failing to".
    task: Arc<str>,
    grace: Duration,
    outage: Arc<Mutex<Outage>>,
}

impl Job {
    /// A job that needs only this machine.
    pub(crate) fn local(task: &str) -> Self {
        Self { code: Code::JobFailing, task: task.into(), grace: LOCAL_GRACE, outage: Arc::default() }
    }

    pub(crate) fn saving(file: &Path) -> Self {
        Self::local(&format!("save {}", file.display()))
    }

    /// A job that needs another service.
    pub(crate) fn remote(code: Code, task: &str) -> Self {
        Self { code, grace: REMOTE_GRACE, ..Self::local(task) }
    }

    /// Records the outcome of an attempt. The error is sent to other nodes, so it must contain no secret.
    pub(crate) fn record<T>(&self, outcome: &Result<T, impl Display>) {
        match outcome {
            Ok(_) => self.succeeded(),
            Err(error) => self.failed(error),
        }
    }

    pub(crate) fn succeeded(&self) {
        self.outage.lock().end();
    }

    pub(crate) fn failed(&self, error: &dyn Display) {
        self.outage.lock().failed(format!("{error:#}"), self.grace, Instant::now().into_std());
    }

    /// Whether the latest attempt has failed.
    pub(crate) fn is_failing(&self) -> bool {
        self.outage.lock().is_ongoing()
    }

    pub(crate) fn finding(&self) -> Option<Finding> {
        self.outage.lock().lasting().map(|why| self.code.of_fleet(format!("it keeps failing to {}: {why}", self.task)))
    }
}
