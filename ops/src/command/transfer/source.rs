//! The file that is sent.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use causeway_proto::transfer::Offer;
use sha2::{Digest, Sha256};
use tokio::sync::mpsc;

use super::{CHUNK_LEN, Hash};
use crate::failure::Failure;

/// What there is to send: the bytes, and at the end the hash over all of the file.
pub(super) enum Part {
    Bytes(Vec<u8>),
    Hash(Hash),
}

pub(super) struct Source {
    file: File,
    path: PathBuf,
    bytes: u64,
    changed: Option<SystemTime>,
}

impl Source {
    /// # Errors
    /// It cannot be read, or is no file.
    pub(super) fn open(path: &Path) -> Result<Self, Failure> {
        let shown = path.display();
        let unreadable = |error: io::Error| match error.kind() {
            io::ErrorKind::NotFound => Failure::NotFound(format!("{shown}: {error}")),
            _ => Failure::Failed(anyhow::anyhow!("{shown}: {error}")),
        };
        // Before it is opened: whoever opens a pipe may wait for ever.
        let metadata = path.metadata().map_err(unreadable)?;
        if metadata.is_dir() {
            return Err(Failure::Usage(format!(
                "{shown} is a directory: create an archive, for example with `tar czf`, and send that"
            )));
        }
        if !metadata.is_file() {
            return Err(Failure::Usage(format!("{shown} is not a regular file: save its content to a file first")));
        }
        let file = File::open(path).map_err(unreadable)?;
        let metadata = file.metadata().map_err(unreadable)?;
        Ok(Self { file, path: path.to_owned(), bytes: metadata.len(), changed: changed(&metadata) })
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn offer(&self) -> Offer {
        let name = self.path.file_name().unwrap_or(self.path.as_os_str());
        Offer::new(name.to_string_lossy().into_owned(), self.bytes)
    }

    /// Whether it is as it was at first.
    pub(super) fn check(&self) -> io::Result<()> {
        let now = self.file.metadata()?;
        if now.len() == self.bytes && changed(&now) == self.changed {
            Ok(())
        } else {
            Err(self.wrong("the file has changed: send it again"))
        }
    }

    /// Reads all of it, and gives on what stands from byte `from` on. Ends early when nobody takes it any more.
    pub(super) fn read(&self, from: u64, parts: &mpsc::Sender<io::Result<Part>>) {
        let read = self.read_parts(from, parts);
        if let Some(last) = read.transpose() {
            // Nobody to tell is no reason to fail.
            drop(parts.blocking_send(last.map(Part::Hash)));
        }
    }

    fn read_parts(&self, from: u64, parts: &mpsc::Sender<io::Result<Part>>) -> io::Result<Option<Hash>> {
        let (mut hash, mut at) = (Sha256::new(), 0);
        while at < self.bytes && !parts.is_closed() {
            let mut chunk = vec![0; CHUNK_LEN];
            let left = usize::try_from(self.bytes - at).unwrap_or(usize::MAX);
            let len = self.file.read_at(&mut chunk[..left.min(CHUNK_LEN)], at).map_err(|error| self.wrong(&error.to_string()))?;
            if len == 0 {
                return Err(self.wrong("the file was truncated during the transfer"));
            }
            chunk.truncate(len);
            hash.update(&chunk);
            let known = usize::try_from(from.saturating_sub(at)).unwrap_or(usize::MAX).min(len);
            at += len as u64;
            chunk.drain(..known);
            if !chunk.is_empty() && parts.blocking_send(Ok(Part::Bytes(chunk))).is_err() {
                return Ok(None);
            }
        }
        Ok((at == self.bytes).then(|| hash.finalize().into()))
    }

    fn wrong(&self, why: &str) -> io::Error {
        io::Error::other(format!("{}: {why}", self.path.display()))
    }
}

fn changed(metadata: &Metadata) -> Option<SystemTime> {
    metadata.modified().ok()
}
