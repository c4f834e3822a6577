//! Stores the Raft log, the vote and the commit marker on disk. It uses `raft-log`: one checksummed write-ahead log per
//! group, with group commit.
//!
//! A torn tail (a record cut short, or zeros where it should be) is truncated at startup. A log that is damaged before its
//! tail fails to open. The first failed write or sync stops Raft on this node, until the log is reopened.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use causeway_rpc::v1;
use causeway_secret_file::input;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};
use parking_lot::{MappedRwLockReadGuard, Mutex, RwLock, RwLockReadGuard};
use raft_log::api::raft_log_writer::RaftLogWriter;
use raft_log::codeq::{Decode, Encode};
use tokio::sync::oneshot;

use super::syncs::{PendingSync, Syncs};
use crate::base::durable::{make_dir, sync_dir};
use crate::base::platform;
use crate::raft::codec::{payload_from, payload_to};
use crate::raft::types::{Entry, LeaderId, LogId, TypeConfig, Vote};

/// How long an append waits for others to share its sync. A value near zero would cause one sync per append.
const FLUSH_BATCH_WAIT: Duration = Duration::from_micros(150);
/// Maximum size of a chunk (one file of the log). Disk space and memory are freed in whole chunks.
const CHUNK_SIZE_MAX: usize = 4 << 20;
/// Maximum number of entries and commit markers per chunk. The open chunk's entries stay in memory even once purged, and each
/// chunk needs an open file.
const CHUNK_RECORDS_MAX: usize = 32_768;
/// The size of the in-memory cache of entries, from which followers are served.
const LOG_CACHE_BYTES: usize = 8 << 20;
/// Cached entries share blocks of this size. Allocated singly, they would be scattered among the memory of connections, and keep
/// twenty times their size from being freed after a peak.
const BLOCK_BYTES: usize = 64 << 10;
/// Size of the buffer for reading a chunk at startup.
const READ_BUFFER_BYTES: usize = 1 << 20;
/// Maximum number of bytes of entries per read for replication. A read always returns at least one entry.
const READ_BYTES_MAX: u64 = 1 << 20;
/// No valid payload is longer than this, so a greater length indicates damage.
const PAYLOAD_BYTES_MAX: u32 = 64 << 20;

/// Why the log cannot be opened. Names the file.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The directory or a file cannot be used.
    #[error("raft log {path}: {source}")]
    Io {
        /// The directory or file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// A record before the tail is damaged.
    #[error("raft log file {path} is damaged ({source})")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// A description of the damage.
        source: io::Error,
    },
}

/// The size and end of the log at one point in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Appended {
    /// The size of the log's files when the log was opened, plus the bytes of the entries appended since then.
    pub(crate) bytes: u64,
    /// The last index. It covers all the entries that `bytes` counts.
    pub(crate) index: u64,
}

/// The on-disk log of a Raft group. Clones share the same log. The default value is a closed log.
#[derive(Debug, Clone, Default)]
pub(crate) struct DiskLog {
    /// `None` once it is closed.
    log: Arc<RwLock<Option<raft_log::RaftLog<LogTypes>>>>,
    appended_bytes: Arc<AtomicU64>,
    /// The unused part of the latest block.
    block: Arc<Mutex<BytesMut>>,
    pub(crate) syncs: Syncs,
}

impl DiskLog {
    /// Opens or creates the log in `dir`, and truncates a torn tail.
    ///
    /// # Errors
    /// [`LogError`], naming the file.
    pub(crate) fn open(dir: &Path) -> Result<Self, LogError> {
        let io_error = |source| LogError::Io { path: dir.to_owned(), source };
        make_dir(dir).map_err(io_error)?;
        let mut config = raft_log::Config::new(dir.display());
        config.wal.flush_batch_wait = Some(FLUSH_BATCH_WAIT);
        config.wal.chunk_max_size = Some(CHUNK_SIZE_MAX);
        config.wal.chunk_max_records = Some(CHUNK_RECORDS_MAX);
        config.wal.read_buffer_size = Some(READ_BUFFER_BYTES);
        config.log_cache_capacity = Some(LOG_CACHE_BYTES);
        let log = platform::on_disk(|| raft_log::RaftLog::open(Arc::new(config))).map_err(|source| explain(dir, source))?;
        sync_dir(dir).map_err(io_error)?;
        let appended_bytes = Arc::new(AtomicU64::new(files_bytes(dir).map_err(io_error)?));
        Ok(Self { log: Arc::new(RwLock::new(Some(log))), appended_bytes, ..Self::default() })
    }

    /// Whether `dir` holds a log.
    pub(crate) fn exists(dir: &Path) -> bool {
        chunks(dir).next().is_some()
    }

    /// Finds damage by opening a copy, because opening locks the directory and may truncate a file.
    pub(crate) fn check(dir: &Path) -> Result<(), LogError> {
        // Skip the check if there is no room for the copy, or if a running node purges a file meanwhile.
        let Ok(copy) = tempfile::tempdir() else { return Ok(()) };
        if chunks(dir).any(|name| std::fs::copy(dir.join(&name), copy.path().join(&name)).is_err()) {
            return Ok(());
        }
        match Self::open(copy.path()) {
            Err(LogError::Damaged { path, source }) => {
                let source = io::Error::new(
                    source.kind(),
                    source.to_string().replace(&*copy.path().to_string_lossy(), &dir.to_string_lossy()),
                );
                Err(LogError::Damaged { path: dir.join(path.strip_prefix(copy.path()).unwrap_or(&path)), source })
            }
            _ => Ok(()),
        }
    }

    /// Closes the log and unlocks its directory. Remaining clones fail from now on.
    pub(crate) fn close(&self) {
        let log = self.log.write().take();
        // This waits for the pending syncs.
        platform::on_disk(|| drop(log));
    }

    fn read(&self) -> io::Result<MappedRwLockReadGuard<'_, raft_log::RaftLog<LogTypes>>> {
        RwLockReadGuard::try_map(self.log.read(), Option::as_ref).map_err(|_| closed())
    }

    /// The id of the last entry; `None` if there is none, or the log is closed.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.read().ok()?.log_state().last().map(|id| (*id).into())
    }

    /// The current size and end of the log.
    pub(crate) fn appended(&self) -> Appended {
        let index = self.last().map_or(0, |id| id.index);
        Appended { bytes: self.appended_bytes.load(Ordering::Relaxed), index }
    }

    fn encode(&self, entry: &Entry) -> StoredPayload {
        use prost::Message;
        let (payload, mut block) = (payload_to(&entry.payload), self.block.lock());
        if block.capacity() < payload.encoded_len() {
            *block = BytesMut::with_capacity(payload.encoded_len().max(BLOCK_BYTES));
        }
        payload.encode(&mut *block).expect("a `BytesMut` grows");
        StoredPayload(block.split().freeze())
    }

    /// Appends entries while Raft does not run; returns once they are on disk.
    pub(crate) async fn append_alone(&self, entries: Vec<Entry>) -> Result<(), io::Error> {
        let (done, flushed) = oneshot::channel();
        self.write(|log| {
            log.append(entries.iter().map(|entry| (StoredLogId::from(entry.log_id), self.encode(entry))))?;
            log.flush(true, Some(Flushed(self.syncs.begin(), Waiter::Alone(done))))
        })?;
        self.flushed(flushed).await
    }

    /// Starts a sync unless one is pending, so that an idle node notices a stalled disk too.
    pub(crate) fn check_disk(&self) {
        if self.syncs.is_idle() {
            if let Some(simulator) = platform::simulator() {
                simulator.before_empty_sync();
            }
            // An error can be ignored here, because the next write reports it.
            drop(self.submit(|log| log.flush(true, Some(Flushed(self.syncs.begin(), Waiter::Nobody)))));
        }
    }

    async fn flushed(&self, flushed: oneshot::Receiver<Result<(), io::Error>>) -> Result<(), io::Error> {
        match flushed.await {
            Ok(result) => result,
            Err(_) => Err(first_failure(&*self.read()?, io::Error::other("the log's writer thread has exited"))),
        }
    }

    fn write<T>(&self, work: impl FnOnce(&mut raft_log::RaftLog<LogTypes>) -> Result<T, io::Error>) -> Result<T, io::Error> {
        platform::before_write()?;
        self.submit(work)
    }

    fn submit<T>(&self, work: impl FnOnce(&mut raft_log::RaftLog<LogTypes>) -> Result<T, io::Error>) -> Result<T, io::Error> {
        let mut log = self.log.write();
        let log = log.as_mut().ok_or_else(closed)?;
        let done = work(log).map_err(|error| first_failure(log, error))?;
        // In a simulation, wait for the writer thread, so that it does not race with simulated time.
        if platform::simulator().is_some() {
            log.wait_worker_idle()?;
        }
        Ok(done)
    }

    /// The entry at `index`, if the log holds it.
    pub(crate) fn entry(&self, index: u64) -> Option<Entry> {
        self.read_entries(index, index.checked_add(1)?, 0).ok()?.pop()
    }

    fn read_entries(&self, start: u64, end: u64, bytes_max: u64) -> Result<Vec<Entry>, io::Error> {
        let log = self.read()?;
        let mut entries = Vec::new();
        let mut bytes = 0;
        for item in log.read(start, end) {
            let (log_id, payload) = item?;
            bytes += payload.0.len() as u64;
            if bytes > bytes_max && !entries.is_empty() {
                break;
            }
            entries.push(Entry { log_id: log_id.into(), payload: payload.decode()? });
        }
        Ok(entries)
    }
}

fn closed() -> io::Error {
    io::Error::other("the log is closed")
}

/// The names of the log's files.
fn chunks(dir: &Path) -> impl Iterator<Item = std::ffi::OsString> {
    let names = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.file_name());
    names.filter(|name| Path::new(name).extension().is_some_and(|extension| extension == "wal"))
}

fn files_bytes(dir: &Path) -> io::Result<u64> {
    std::fs::read_dir(dir)?.map(|entry| Ok(entry?.metadata()?.len())).sum()
}

/// The error that stopped the library's writer thread, or else `error`. Later writes only report a closed channel.
fn first_failure(log: &raft_log::RaftLog<LogTypes>, error: io::Error) -> io::Error {
    log.wait_worker_idle().err().unwrap_or(error)
}

/// Distinguishes damage from other failures, and finds the affected file. The library names the chunk only in its error
/// message.
fn explain(dir: &Path, source: io::Error) -> LogError {
    let message = source.to_string();
    let named = message.split_once("ChunkId(").and_then(|(_, rest)| rest.split_once(')')).map(|(chunk, _)| chunk);
    let path = match named {
        Some(chunk) => dir.join(format!("r-{chunk}.wal")),
        None => dir.to_owned(),
    };
    match source.kind() {
        io::ErrorKind::InvalidData | io::ErrorKind::InvalidInput | io::ErrorKind::UnexpectedEof => {
            LogError::Damaged { path, source }
        }
        _ => LogError::Io { path, source },
    }
}

impl RaftLogReader<TypeConfig> for DiskLog {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(start) => start.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(end) => end.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        if start >= end {
            return Ok(Vec::new());
        }
        self.read_entries(start, end, u64::MAX)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.read()?.log_state().vote().map(|vote| (*vote).into()))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        if start >= end {
            return Ok(Vec::new());
        }
        self.read_entries(start, end, READ_BYTES_MAX)
    }
}

impl RaftLogStorage<TypeConfig> for DiskLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let log = self.read()?;
        let state = log.log_state();
        let last_purged_log_id = state.purged().map(|id| (*id).into());
        Ok(LogState { last_purged_log_id, last_log_id: state.last().map(|id| (*id).into()) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let (done, flushed) = oneshot::channel();
        self.write(|log| {
            log.save_vote((*vote).into())?;
            log.flush(true, Some(Flushed(self.syncs.begin(), Waiter::Alone(done))))
        })?;
        self.flushed(flushed).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        let Some(committed) = committed.map(StoredLogId::from) else { return Ok(()) };
        self.write(|log| {
            // The library refuses a commit marker that is beyond the log or not after the previous marker. Neither adds
            // information.
            let state = log.log_state();
            if Some(&committed) > state.last() || Some(&committed) <= state.committed() {
                return Ok(());
            }
            log.commit(committed)?;
            // Not synced: losing the marker only costs a replay.
            log.flush(false, None)
        })
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.read()?.log_state().committed().map(|id| (*id).into()))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.syncs.wait_for_room().await;
        let mut bytes = 0;
        let stored: Vec<_> = entries
            .into_iter()
            .map(|entry| {
                let payload = self.encode(&entry);
                bytes += payload.0.len() as u64;
                (StoredLogId::from(entry.log_id), payload)
            })
            .collect();
        self.write(|log| {
            log.append(stored)?;
            self.appended_bytes.fetch_add(bytes, Ordering::Relaxed);
            log.flush(true, Some(Flushed(self.syncs.begin(), Waiter::Entries(callback))))
        })
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        self.write(|log| {
            let state = log.log_state();
            let purged_next = state.purged().map_or(0, |id| id.index + 1);
            let next = last_log_id.map_or(0, |id| id.index + 1).max(purged_next);
            if next >= state.last().map_or(0, |id| id.index + 1) {
                return Ok(());
            }
            log.truncate(next)?;
            log.flush(true, None)
        })
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        self.write(|log| {
            log.purge(log_id.into())?;
            // Chunks are removed only after a synced flush.
            log.flush(true, None)
        })
    }
}

/// The callback for a sync.
struct Flushed(PendingSync, Waiter);

enum Waiter {
    Nobody,
    /// A caller that awaits the sync itself: for a vote, or for entries that are appended while Raft is not running.
    Alone(oneshot::Sender<Result<(), io::Error>>),
    Entries(IOFlushed<TypeConfig>),
}

impl raft_log::Callback for Flushed {
    fn send(self, result: Result<(), io::Error>) {
        let Self(pending, waiter) = self;
        let acknowledge = move || {
            drop(pending);
            match waiter {
                Waiter::Nobody => {}
                Waiter::Alone(done) => drop(done.send(result)),
                Waiter::Entries(callback) => callback.io_completed(result),
            }
        };
        match platform::simulator() {
            Some(simulator) => simulator.after_sync(Box::new(acknowledge)),
            None => acknowledge(),
        }
    }
}

#[derive(Debug, Default, Clone, PartialEq, Eq)]
struct LogTypes;

impl raft_log::Types for LogTypes {
    type LogId = StoredLogId;
    type LogPayload = StoredPayload;
    type Vote = StoredVote;
    type Callback = Flushed;
    type UserData = u64;

    fn log_index(log_id: &StoredLogId) -> u64 {
        log_id.index
    }

    fn payload_size(payload: &StoredPayload) -> u64 {
        payload.0.len() as u64
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct StoredLogId {
    term: u64,
    node_id: u64,
    index: u64,
}

impl From<LogId> for StoredLogId {
    fn from(id: LogId) -> Self {
        Self { term: id.leader_id.term, node_id: id.leader_id.node_id, index: id.index }
    }
}

impl From<StoredLogId> for LogId {
    fn from(id: StoredLogId) -> Self {
        Self { leader_id: LeaderId { term: id.term, node_id: id.node_id }, index: id.index }
    }
}

impl Encode for StoredLogId {
    fn encode<W: io::Write>(&self, mut w: W) -> Result<usize, io::Error> {
        Ok(self.term.encode(&mut w)? + self.node_id.encode(&mut w)? + self.index.encode(&mut w)?)
    }
}

impl Decode for StoredLogId {
    fn decode<R: io::Read>(mut r: R) -> Result<Self, io::Error> {
        Ok(Self { term: u64::decode(&mut r)?, node_id: u64::decode(&mut r)?, index: u64::decode(&mut r)? })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct StoredVote {
    term: u64,
    node_id: u64,
    committed: bool,
}

impl From<Vote> for StoredVote {
    fn from(vote: Vote) -> Self {
        Self { term: vote.leader_id.term, node_id: vote.leader_id.node_id, committed: vote.committed }
    }
}

impl From<StoredVote> for Vote {
    fn from(vote: StoredVote) -> Self {
        Self { leader_id: LeaderId { term: vote.term, node_id: vote.node_id }, committed: vote.committed }
    }
}

impl Encode for StoredVote {
    fn encode<W: io::Write>(&self, mut w: W) -> Result<usize, io::Error> {
        Ok(self.term.encode(&mut w)? + self.node_id.encode(&mut w)? + u8::from(self.committed).encode(&mut w)?)
    }
}

impl Decode for StoredVote {
    fn decode<R: io::Read>(mut r: R) -> Result<Self, io::Error> {
        Ok(Self { term: u64::decode(&mut r)?, node_id: u64::decode(&mut r)?, committed: u8::decode(&mut r)? != 0 })
    }
}

/// An encoded [`v1::RaftPayload`].
#[derive(Debug, Clone)]
struct StoredPayload(Bytes);

impl StoredPayload {
    fn decode(self) -> Result<crate::raft::types::Payload, io::Error> {
        let invalid = |error: String| io::Error::new(io::ErrorKind::InvalidData, error);
        // Decode from a slice, so that the result does not keep a block alive.
        let payload = <v1::RaftPayload as prost::Message>::decode(&self.0[..]).map_err(|error| invalid(error.to_string()))?;
        payload_from(payload).map_err(|error| invalid(error.to_string()))
    }
}

impl Encode for StoredPayload {
    fn encode<W: io::Write>(&self, mut w: W) -> Result<usize, io::Error> {
        let length = u32::try_from(self.0.len()).map_err(|_| io::Error::from(io::ErrorKind::InvalidInput))?;
        // The length has a checksum of its own: a flipped bit in it must not look like a record that was cut short.
        let n = length.encode(&mut w)? + crc32c::crc32c(&length.to_be_bytes()).encode(&mut w)?;
        w.write_all(&self.0)?;
        Ok(n + self.0.len())
    }
}

impl Decode for StoredPayload {
    fn decode<R: io::Read>(mut r: R) -> Result<Self, io::Error> {
        let (length, checksum) = (u32::decode(&mut r)?, u32::decode(&mut r)?);
        if checksum != crc32c::crc32c(&length.to_be_bytes()) || length > PAYLOAD_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the length of a payload is damaged"));
        }
        let mut bytes = Vec::new();
        input::read_part(&mut r, length.into(), &mut bytes)?;
        if bytes.len() != length as usize {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(Self(bytes.into()))
    }
}

#[cfg(test)]
mod tests;
