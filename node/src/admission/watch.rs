//! Keeps admission true while clients are connected: reads changed lists again, and decides again on whoever is connected.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};
use tokio_util::sync::CancellationToken;

use super::list::{KeyList, ListKind};
use super::policy::Policy;
use super::{Admission, Applicant, Decision};
use crate::clients::{ClientConnection, CloseReason, Registry};

/// How often the list files are looked at. One that has changed is read when the next look finds it at rest: whoever writes it in place, and not
/// beside it and then over it, is done by then.
const LOOK_PERIOD: Duration = Duration::from_millis(500);

/// Connected clients decided on at the same time: logins must find their turn between them.
const RECHECKS_MAX: usize = 32;

/// Reads list files again when they change, until cancelled. What is wrong with one is reported, and strikes nobody off.
pub async fn lists(policy: Arc<Policy>, cancel: CancellationToken) {
    let mut ticks = interval(LOOK_PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // Lists that were being written at the last look.
    let mut restless: Vec<PathBuf> = Vec::new();
    loop {
        tokio::select! {
            () = cancel.cancelled() => return,
            _ = ticks.tick() => {}
        }
        for (kind, list) in policy.lists() {
            let was_restless = restless.iter().position(|path| path == list.path());
            match (list.has_changed(), was_restless) {
                (true, None) => restless.push(list.path().to_owned()),
                (true, Some(_)) | (false, None) => {}
                (false, Some(at)) => {
                    restless.swap_remove(at);
                    if read_again(&policy, kind, &list).await.is_none() {
                        return;
                    }
                }
            }
        }
    }
}

/// Takes up a changed list; `None` at the end of the process.
async fn read_again(policy: &Policy, kind: ListKind, list: &Arc<KeyList>) -> Option<()> {
    let reading = Arc::clone(list);
    // It may be long.
    let (has_changed, read) = tokio::task::spawn_blocking(move || reading.reload(kind)).await.ok()?;
    policy.metrics().reloaded(read.is_ok());
    // A failure is logged and reported as a warning of the node's health.
    if read.is_ok() {
        tracing::info!(file = %list.path().display(), keys = list.len(), "reloaded the admission list");
    }
    if has_changed {
        policy.changed();
    }
    Some(())
}

/// Decides again on every connected client: now and then, and at once when something changes, until cancelled.
pub async fn clients(policy: Arc<Policy>, registry: Arc<Registry>, cancel: CancellationToken) {
    let mut changes = policy.changes();
    loop {
        let due = Instant::now() + policy.recheck();
        tokio::select! {
            () = cancel.cancelled() => return,
            _ = changes.changed() => {}
            () = sleep_until(due) => {}
        }
        loop {
            changes.mark_unchanged();
            tokio::select! {
                () = cancel.cancelled() => return,
                () = recheck_all(&policy, &registry) => break,
                // What was decided so far may be out of date.
                _ = changes.changed() => {}
            }
        }
    }
}

async fn recheck_all(policy: &Policy, registry: &Registry) {
    let (denied, others): (Vec<_>, Vec<_>) =
        registry.connections().into_iter().partition(|connection| policy.denies_app(&connection.software.app_name));
    for connection in denied {
        policy.metrics().evicted.inc();
        connection.close(CloseReason::NotAdmitted);
    }
    if policy.is_open() {
        return;
    }
    let connections = futures::stream::iter(others);
    connections.for_each_concurrent(RECHECKS_MAX, |connection| async move { recheck(policy, &connection).await }).await;
}

async fn recheck(policy: &Policy, connection: &ClientConnection) {
    let applicant = Applicant { key: connection.facts().key, source: connection.facts().remote.ip().to_canonical() };
    policy.metrics().rechecked.inc();
    match policy.judge(applicant).await {
        // Whoever is connected stays while nobody can be asked.
        Decision::Deny(denial) if !denial.is_outage() => {
            policy.metrics().evicted.inc();
            policy.say(&applicant, denial, "disconnecting a client that is no longer admitted");
            connection.close(CloseReason::NotAdmitted);
        }
        Decision::Allow | Decision::Deny(_) => {}
    }
}
