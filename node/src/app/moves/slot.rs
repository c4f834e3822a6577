//! Holds a slow operation as a future, so that a task can poll it alongside its other work.

use futures::FutureExt;
use futures::future::BoxFuture;

/// Holds at most one future. Replacing it cancels the earlier one.
pub(super) struct Slot<T>(Option<BoxFuture<'static, T>>);

impl<T> Default for Slot<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T> Slot<T> {
    pub(super) fn start(&mut self, future: impl Future<Output = T> + Send + 'static) {
        self.0 = Some(future.boxed());
    }

    pub(super) fn cancel(&mut self) {
        self.0 = None;
    }

    pub(super) const fn is_idle(&self) -> bool {
        self.0.is_none()
    }

    /// Waits for the future to complete. Never returns while the slot is idle. Cancel safe.
    pub(super) async fn finished(&mut self) -> T {
        let Some(future) = &mut self.0 else { return std::future::pending().await };
        let output = future.await;
        self.0 = None;
        output
    }
}
