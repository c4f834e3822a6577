//! Stores the record of each `causeway link` in the data directory. Those processes and other nodes restore the records, so the
//! node still runs if the file is lost or damaged.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use causeway_rpc::wire::peer::LinkRecords;
use causeway_secret_file::atomic_file::{self, Mode};
use causeway_secret_file::input;
use prost::Message;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::records::{FORMAT, Record, Records};
use crate::base::lifecycle::job::Job;
use crate::base::lifecycle::tasks::spawn_blocking;

pub(super) const NAME: &str = "links";
/// The minimum interval between writes, each of which replaces the whole file.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
const HOUR_US: u64 = 3_600_000_000;

/// The parts of a record whose change justifies a write. Most polls change none of them.
#[derive(PartialEq)]
struct Essence {
    report_revision: u64,
    polls: bool,
    is_dead: bool,
    hour: u64,
}

fn essence(records: &Records) -> Vec<Essence> {
    let of_record = |record: &Record| Essence {
        report_revision: record.report_revision,
        polls: record.polls(),
        is_dead: record.is_dead(),
        hour: record.contact.at_us / HOUR_US,
    };
    records.by_token.values().map(of_record).collect()
}

pub(super) fn load(file: &Path) -> Records {
    let mut records = Records::default();
    match read(file) {
        Ok(stored) => records.merge(&stored),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => tracing::warn!(file = %file.display(), %error, "failed to read the links' reports; starting without them"),
    }
    records
}

fn read(file: &Path) -> io::Result<LinkRecords> {
    let stored = LinkRecords::decode(&input::read(file, input::STORED)?[..])?;
    if stored.format == FORMAT { Ok(stored) } else { Err(io::Error::other(format!("unknown format {}", stored.format))) }
}

/// Writes the file whenever a record's `Essence` changes, and once more when cancelled. A node that has never had a record writes
/// no file.
pub(super) async fn keep_saved(file: PathBuf, mut records: watch::Receiver<Records>, job: Job, cancel: CancellationToken) {
    let mut saved = Vec::new();
    loop {
        let is_last = cancel.run_until_cancelled(records.wait_for(|records| essence(records) != saved)).await.is_none();
        let current = essence(&records.borrow());
        if current.is_empty() && saved.is_empty() && is_last {
            return;
        }
        let bytes = records.borrow().update_for(&LinkRecords::default()).encode_to_vec();
        let path = file.clone();
        let written = spawn_blocking(move || atomic_file::replace(&path, &bytes, Mode::Masked(0o600))).await;
        let written = written.unwrap_or_else(|error| Err(error.into()));
        match &written {
            Ok(()) => saved = current,
            Err(_) if job.is_failing() => {}
            Err(error) => tracing::warn!(file = %file.display(), %error, "failed to save the links' reports; retrying"),
        }
        job.record(&written);
        if is_last {
            return;
        }
        cancel.run_until_cancelled(sleep(SAVE_INTERVAL)).await;
    }
}
