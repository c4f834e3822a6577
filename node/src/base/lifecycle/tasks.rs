//! Task tracking. Every task is spawned here, has a cancellation token, and is joined at shutdown.

use std::any::Any;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::task::{JoinError, JoinHandle};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// How long requests under way may continue after shutdown began.
const REQUEST_GRACE: Duration = Duration::from_secs(1);

/// A task tracker, and the token that cancels its tasks.
#[derive(Debug, Clone, Default)]
pub(crate) struct Tasks {
    /// Tracks the running tasks.
    pub tracker: TaskTracker,
    /// Cancels the tasks.
    pub cancel: CancellationToken,
}

/// Some tasks did not end in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{running} tasks were still running {} s after shutdown began", deadline.as_secs())]
pub(crate) struct StillRunning {
    /// The number of tasks that are still running.
    pub running: usize,
    /// How long they were given.
    pub deadline: Duration,
}

impl Tasks {
    /// Starts a task on `runtime`.
    pub(crate) fn spawn_on<F>(&self, runtime: &Handle, task: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        spawn_boxed(&self.tracker, runtime, Box::pin(task))
    }

    /// Cancels all tasks and waits for them.
    ///
    /// # Errors
    /// [`StillRunning`] after `deadline`; the remaining tasks end with the process.
    pub(crate) async fn end(&self, deadline: Duration) -> Result<(), StillRunning> {
        self.cancel.cancel();
        self.tracker.close();
        tokio::time::timeout(deadline, self.tracker.wait())
            .await
            .map_err(|_| StillRunning { running: self.tracker.len(), deadline })
    }
}

/// Returns when a server that is shutting down must stop waiting for its peers. `hurry` ends that wait at once.
pub(crate) async fn grace_over(cancel: CancellationToken, hurry: CancellationToken) {
    cancel.cancelled().await;
    hurry.run_until_cancelled(tokio::time::sleep(REQUEST_GRACE)).await;
}

/// Spawns a boxed task. Tokio instantiates about 200 functions for each type of task, so boxing lets all tasks share one type.
pub(crate) fn spawn_boxed<T: Send + 'static>(
    tracker: &TaskTracker,
    runtime: &Handle,
    task: BoxFuture<'static, T>,
) -> JoinHandle<T> {
    tracker.spawn_on(task, runtime)
}

/// As [`tokio::task::spawn_blocking`], but with one type of task for all callers.
pub(crate) fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, JoinError>> {
    let work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send> = Box::new(|| Box::new(work()));
    let task = tokio::task::spawn_blocking(work);
    async { Ok(*task.await?.downcast().expect("the type that `work` returns")) }
}

/// An executor for hyper, which runs its connection tasks as tasks of the node.
#[derive(Clone, Debug)]
pub(crate) struct Executor {
    runtime: Handle,
    tasks: Tasks,
}

impl Executor {
    /// An executor that spawns on `runtime`.
    #[must_use]
    pub(crate) const fn new(runtime: Handle, tasks: Tasks) -> Self {
        Self { runtime, tasks }
    }
}

impl<F: Future<Output: Send> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, task: F) {
        let cancel = self.tasks.cancel.clone();
        self.tasks.spawn_on(&self.runtime, async move {
            tokio::select! {
                () = cancel.cancelled() => {}
                _ = task => {}
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn ending_joins_tasks_that_listen_and_names_how_many_do_not() {
        let tasks = Tasks::default();
        let cancel = tasks.cancel.clone();
        tasks.spawn_on(&Handle::current(), async move { cancel.cancelled().await });
        assert_eq!(tasks.end(Duration::from_secs(1)).await, Ok(()));

        let tasks = Tasks::default();
        tasks.spawn_on(&Handle::current(), std::future::pending::<()>());
        let deadline = Duration::from_secs(1);
        assert_eq!(tasks.end(deadline).await, Err(StillRunning { running: 1, deadline }));
    }
}
