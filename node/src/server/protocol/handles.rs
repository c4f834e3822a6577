//! Handles that a protocol registers for the operator API and for other protocols.

use std::sync::Arc;

use http::Extensions;
use parking_lot::RwLock;

/// At most one handle of each type. Clones share their contents, so a reader can exist before the protocol starts.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProtocolHandles(Arc<RwLock<Extensions>>);

impl ProtocolHandles {
    /// Registers `handle`, replacing any earlier one of its type.
    pub(crate) fn register<T: Clone + Send + Sync + 'static>(&self, handle: T) {
        self.0.write().insert(handle);
    }

    /// The handle of this type, or `None` if its protocol is disabled or has not started.
    #[must_use]
    pub(crate) fn get<T: Clone + Send + Sync + 'static>(&self) -> Option<T> {
        self.0.read().get().cloned()
    }
}
