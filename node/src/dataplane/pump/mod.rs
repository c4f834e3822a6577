//! The I/O loops that clients and links share: a reader that handles every frame it has read, the outgoing queues, and a writer
//! that drains them in batches.
//!
//! The wire format is supplied by a [`reader::FrameHandler`] and a [`writer::Encode`]. Nothing here knows DERP or the link
//! protocol.

mod buffers;
mod cancelled;
pub(crate) mod copy;
pub(crate) mod distance;
mod pacer;
pub(crate) mod queues;
pub(crate) mod reader;
pub(crate) mod tcp_info;
pub(crate) mod wake;
pub(crate) mod wireguard;
pub(crate) mod writer;

use tokio::runtime::Handle;
use tokio_util::task::TaskTracker;

/// Starts connection and link tasks: on the packet runtime, tracked for shutdown.
#[derive(Clone, Debug)]
pub(crate) struct PacketSpawner {
    tracker: TaskTracker,
    runtime: Handle,
}

impl PacketSpawner {
    /// Starts tasks on `runtime` and counts them in `tracker`.
    #[must_use]
    pub(crate) const fn new(tracker: TaskTracker, runtime: Handle) -> Self {
        Self { tracker, runtime }
    }

    pub(crate) const fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Starts a task. It is not boxed, which saves each connection two allocations.
    pub(crate) fn spawn<F>(&self, task: F) -> tokio::task::JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        self.tracker.spawn_on(task, &self.runtime)
    }
}
