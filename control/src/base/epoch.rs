//! The epoch counter, which numbers the processes of a node. It is incremented and synced to disk at each start, so that peers
//! can distinguish this process's claims from its predecessor's.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use causeway_proto::id::Epoch;
use causeway_secret_file::input;

use crate::base::durable::write_durably;

/// How far a peer's view of this node's epoch may plausibly be ahead of the stored counter: the most starts that a restored
/// backup can have missed.
pub(crate) const EPOCH_AHEAD_MAX: u64 = 1 << 20;

/// Why the epoch counter cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum EpochError {
    /// The file cannot be read or written.
    #[error("epoch file {path}: {source}")]
    Io {
        /// The counter's file.
        path: PathBuf,
        /// What went wrong.
        source: io::Error,
    },
    /// The file holds no positive decimal number.
    #[error(
        "epoch file {path} is damaged: it must hold one positive decimal number; write `+` and the highest epoch that `causeway node get` shows at a peer into it"
    )]
    Damaged {
        /// The counter's file.
        path: PathBuf,
    },
}

/// The counter on disk. Only the process that holds the data directory's lock may use it.
#[derive(Debug)]
pub(crate) struct EpochCounter {
    path: PathBuf,
    epoch: Epoch,
    is_stored: bool,
}

impl EpochCounter {
    /// Raises the counter by one, in memory only. The first epoch is 1.
    pub(crate) fn next(path: PathBuf) -> Result<Self, EpochError> {
        Ok(Self { epoch: Epoch(Self::last(&path)?.0 + 1), path, is_stored: false })
    }

    /// Writes this process's epoch to disk, unless it is already stored.
    pub(crate) fn ensure_stored(&mut self) -> io::Result<()> {
        if self.is_stored {
            return Ok(());
        }
        let text = format!("{}{}\n", Epoch::SIGN, self.epoch);
        let stored = write_durably(&self.path, text.as_bytes());
        // If the disk is full, overwrite the file in place, which most file systems still allow. That keeps the next process from
        // reusing this epoch. The original error is still returned.
        if stored.as_ref().is_err_and(|error| matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)) {
            let mut file = fs::File::options().write(true).open(&self.path)?;
            file.write_all(text.as_bytes())?;
            crate::base::platform::on_disk(|| file.sync_data())?;
        }
        self.is_stored = stored.is_ok();
        stored
    }

    /// The epoch of the last start; 0 if there was none.
    ///
    /// # Errors
    /// [`EpochError`], naming the file.
    pub(crate) fn last(path: &Path) -> Result<Epoch, EpochError> {
        match input::read_string(path) {
            Ok(text) => match text.trim().parse::<u64>() {
                Ok(last) if last > 0 && last < u64::MAX / 2 => Ok(Epoch(last)),
                _ => Err(EpochError::Damaged { path: path.to_owned() }),
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Epoch(0)),
            Err(source) => Err(EpochError::Io { path: path.to_owned(), source }),
        }
    }

    /// This process's epoch.
    #[must_use]
    pub(crate) const fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Advances the epoch past `highest_seen`, the highest one that peers have seen for this node's ID.
    ///
    /// Does nothing if the epoch is already higher, or if `highest_seen` is more than [`EPOCH_AHEAD_MAX`] ahead, because no
    /// backup is that old.
    ///
    /// # Errors
    /// [`EpochError::Io`], naming the file. The epoch is then raised in memory only.
    pub(crate) fn pass(&mut self, highest_seen: Epoch) -> Result<(), EpochError> {
        if highest_seen < self.epoch {
            return Ok(());
        }
        if highest_seen.0 - self.epoch.0 > EPOCH_AHEAD_MAX {
            tracing::warn!(
                seen = %highest_seen, own = %self.epoch, "ignoring an implausible epoch that a peer reports for this node"
            );
            return Ok(());
        }
        self.store(Epoch(highest_seen.0 + 1))
    }

    fn store(&mut self, epoch: Epoch) -> Result<(), EpochError> {
        (self.epoch, self.is_stored) = (epoch, false);
        self.ensure_stored().map_err(|source| EpochError::Io { path: self.path.clone(), source })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn raise(path: PathBuf) -> Result<EpochCounter, EpochError> {
        let mut counter = EpochCounter::next(path)?;
        counter.store(counter.epoch)?;
        Ok(counter)
    }

    #[test]
    fn each_start_raises_the_counter_and_peers_may_push_it_further() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let path = dir.path().join("epoch");
        assert_eq!(raise(path.clone()).expect("first").epoch(), Epoch(1));
        let mut second = raise(path.clone()).expect("second");
        second.pass(Epoch(1)).expect("lower changes nothing");
        assert_eq!(second.epoch(), Epoch(2));
        second.pass(Epoch(9)).expect("restored disk");
        assert_eq!(raise(path.clone()).expect("third").epoch(), Epoch(11));
        let mut counter = raise(path.clone()).expect("fourth");
        counter.pass(Epoch(u64::MAX)).expect("a lie changes nothing");
        assert_eq!(counter.epoch(), Epoch(12));
        fs::write(&path, "nonsense").expect("damage");
        assert!(matches!(raise(path), Err(EpochError::Damaged { .. })));
    }
}
