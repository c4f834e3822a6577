//! Stores the admission sources' decisions about clients in `DATA_DIR/approvals`, so that they survive a restart.

use std::fs::File;
use std::io::{self, Seek, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use causeway_control::Status;
use causeway_rpc::wire::policy::StoredAnswers;
use causeway_secret_file::atomic_file::{self, Mode};
use causeway_secret_file::input;
use prost::Message;
use sha2::{Digest, Sha256};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::TICK;
use crate::base::lifecycle::clock::wall_clock_us;
use crate::base::lifecycle::job::Job;
use crate::base::lifecycle::tasks::spawn_blocking;
use crate::server::admission::approvals::{Approvals, Unsaved};

const VERSION: u32 = 1;
const HASH_LEN: usize = 32;
/// How long renewals stay unsaved. Losing one only makes an approval expire sooner.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(60);
/// New approvals are written no faster than this, on average.
const BYTES_PER_SECOND: u64 = 256 << 10;

#[derive(Clone)]
pub(super) struct ApprovalFile {
    path: PathBuf,
    approvals: Arc<Approvals>,
    pub(super) saving: Job,
}

impl ApprovalFile {
    /// Imports the file into `approvals`. Blocks.
    pub(super) fn load(data_dir: &Path, approvals: Arc<Approvals>) -> Self {
        let path = data_dir.join("approvals");
        match input::read(&path, input::STORED)
            .and_then(|bytes| decode(&bytes.into()).ok_or_else(|| io::Error::other("the file is damaged")))
        {
            Ok(stored) => {
                // A clock that was set back must not make the answers younger.
                let age = Duration::from_micros(wall_clock_us().abs_diff(stored.written_at_us));
                approvals.import(&stored.answers, age..age);
                approvals.take_unsaved();
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                tracing::warn!(file = %path.display(), %error, "failed to load the stored approvals; starting without them")
            }
        }
        Self { saving: Job::saving(&path), path, approvals }
    }

    /// Writes the file after changes, and once more when cancelled.
    pub(super) async fn keep_current(self, status: Status, cancel: CancellationToken) {
        let (mut unsaved, mut len, mut saved_at, mut pruned_at) = (Unsaved::Nothing, 0, Instant::now(), Instant::now());
        let mut is_last = false;
        while !is_last {
            is_last = cancel.run_until_cancelled(status.tick(TICK)).await.is_none();
            if pruned_at.elapsed() >= RENEWAL_INTERVAL {
                self.approvals.prune();
                pruned_at = Instant::now();
            }
            unsaved = unsaved.max(self.approvals.take_unsaved());
            let pause = match unsaved {
                Unsaved::Nothing => continue,
                Unsaved::Renewals => RENEWAL_INTERVAL,
                Unsaved::Approvals => Duration::from_secs(len / BYTES_PER_SECOND),
                Unsaved::Denials => Duration::ZERO,
            };
            if is_last || saved_at.elapsed() >= pause {
                let file = self.clone();
                let saved = spawn_blocking(move || file.save(unsaved)).await.ok().flatten();
                (unsaved, len) = saved.map_or((unsaved.min(Unsaved::Approvals), len), |len| (Unsaved::Nothing, len));
                saved_at = Instant::now();
            }
        }
    }

    /// Writes the file, and returns its length. Blocks.
    fn save(&self, unsaved: Unsaved) -> Option<u64> {
        let written = atomic_file::replace_with(&self.path, Mode::Masked(0o600), |file| self.write(file));
        self.saving.record(&written);
        let error = match written {
            Ok(len) => return Some(len),
            Err(error) => error,
        };
        tracing::debug!(file = %self.path.display(), %error, "failed to store the approvals; retrying");
        // After a restart, the old file would admit a denied client.
        if unsaved == Unsaved::Denials && std::fs::remove_file(&self.path).is_ok() {
            tracing::warn!(file = %self.path.display(), %error, "failed to store a denial, so the stored approvals were deleted; retrying");
        }
        None
    }

    /// Writes a page at a time, to avoid a second copy of all approvals in memory. Returns its length.
    fn write(&self, file: &mut File) -> io::Result<u64> {
        let header = StoredAnswers { version: VERSION, written_at_us: wall_clock_us(), answers: Vec::new() };
        let pages = self.approvals.pages().map(|answers| StoredAnswers { answers, ..StoredAnswers::default() });
        let mut hash = Sha256::new();
        file.write_all(&[0; HASH_LEN])?;
        // Concatenated messages decode as one.
        for message in std::iter::once(header).chain(pages) {
            let bytes = message.encode_to_vec();
            hash.update(&bytes);
            file.write_all(&bytes)?;
        }
        let len = file.stream_position()?;
        file.rewind()?;
        file.write_all(&hash.finalize())?;
        Ok(len)
    }
}

fn decode(bytes: &Bytes) -> Option<StoredAnswers> {
    let (_, body) = bytes.split_first_chunk::<HASH_LEN>().filter(|(hash, body)| Sha256::digest(body)[..] == hash[..])?;
    // The answers refer to the buffer, instead of copying it.
    StoredAnswers::decode(bytes.slice_ref(body)).ok().filter(|stored| stored.version == VERSION)
}
