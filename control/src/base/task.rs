//! Starts the control plane's tasks.

use futures::future::BoxFuture;
use tokio_util::task::TaskTracker;

/// Spawns `task` on `tracker`. The task is boxed, because tokio's task machinery is compiled once for each type of future.
pub(crate) fn spawn(tracker: &TaskTracker, task: impl Future<Output = ()> + Send + 'static) {
    let task: BoxFuture<'static, ()> = Box::pin(task);
    tracker.spawn(task);
}
