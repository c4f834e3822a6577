//! The signal with which the control plane stops the process.

use std::sync::Arc;

use tokio::sync::watch;

use crate::fleet::data_dir::DataDir;
use crate::fleet::error::Fatal;

/// Holds the reason why this process must stop, once there is one.
#[derive(Debug, Clone)]
pub(crate) struct FatalSignal {
    reason: watch::Sender<Option<Fatal>>,
    dir: Arc<DataDir>,
}

impl FatalSignal {
    pub(super) fn new(dir: Arc<DataDir>) -> Self {
        Self { reason: watch::Sender::default(), dir }
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<Fatal>> {
        self.reason.subscribe()
    }

    /// Asks the process to stop. Only the first reason is kept, but an eviction is always recorded in the data directory.
    pub(crate) fn raise(&self, reason: Fatal) {
        if reason == Fatal::Evicted {
            self.dir.mark_evicted();
        }
        self.reason.send_if_modified(|fatal| {
            let first = fatal.is_none();
            if first {
                if reason != Fatal::Rejoining {
                    tracing::error!(%reason, "this node must stop");
                }
                *fatal = Some(reason);
            }
            first
        });
    }
}
