//! Keeps the event log in the data directory. Other nodes have copies, so the node still runs if the file is lost or
//! damaged.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

use causeway_rpc::wire::monitor::{Event, StoredEvents};
use causeway_secret_file::atomic_file::{self, Mode};
use causeway_secret_file::input;
use prost::Message;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::EventLog;
use crate::base::lifecycle::tasks::spawn_blocking;

pub(super) const FILE_NAME: &str = "events";
const FORMAT: u32 = 1;
/// The minimum interval between writes, each of which replaces the whole file.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

pub(super) fn load(file: &Path) -> Vec<Event> {
    let stored = input::read(file, input::STORED).and_then(|bytes| match StoredEvents::decode(&bytes[..])? {
        StoredEvents { format: FORMAT, events } => Ok(events),
        StoredEvents { format, .. } => Err(io::Error::other(format!("unknown format {format}"))),
    });
    stored.unwrap_or_else(|error| {
        if error.kind() != ErrorKind::NotFound {
            tracing::warn!(file = %file.display(), %error, "failed to read the event log; it is restored from the other nodes");
        }
        Vec::new()
    })
}

impl EventLog {
    /// Writes the log after each change until cancelled, and then once more if it has changed.
    pub(in crate::admin::monitor) async fn keep_saved(&self, cancel: &CancellationToken) {
        let mut changes = self.events.subscribe();
        loop {
            let is_last = cancel.is_cancelled();
            let stored = StoredEvents { format: FORMAT, events: changes.borrow_and_update().all.clone() };
            let file = self.file.clone();
            let saved = spawn_blocking(move || atomic_file::replace(&file, &stored.encode_to_vec(), Mode::Masked(0o600))).await;
            let saved = saved.unwrap_or_else(|error| Err(error.into()));
            if let Some(error) = saved.as_ref().err().filter(|_| !self.saving.is_failing()) {
                tracing::warn!(file = %self.file.display(), %error, "failed to save the event log; retrying");
            }
            self.saving.record(&saved);
            let is_failing = saved.is_err();
            let next = async {
                sleep(if is_failing { RETRY_INTERVAL } else { SAVE_INTERVAL }).await;
                if !is_failing {
                    // This log owns the sender, so the wait cannot fail.
                    drop(changes.changed().await);
                }
            };
            let is_due = cancel.run_until_cancelled(next).await.is_some();
            if is_last || !(is_due || is_failing || changes.has_changed().unwrap_or_default()) {
                return;
            }
        }
    }
}
