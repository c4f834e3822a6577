//! What is sent, as one sequence of bytes that can be resumed at an offset.

use std::collections::VecDeque;
use std::path::PathBuf;

use causeway_proto::transfer::Offer;
use causeway_proto::transfer::manifest::Entry;
use sha2::{Digest, Sha256};

use super::replay::Replay;
use super::tree::Tree;
use super::wire::Stopped;
use super::{CHUNK_LEN, Hash, STDIO};
use crate::commands::stdio::standard_input;
use crate::failure::Failure;

/// The state of the hash is saved at this interval, for the last so many, so that resuming rereads little.
const CHECKPOINT_INTERVAL: u64 = 1 << 20;
const CHECKPOINTS_MAX: usize = 256;

enum Input {
    Files(Box<Tree>),
    Stdin(Replay),
}

pub(super) struct Source {
    input: Input,
    position: u64,
    /// Of the bytes before `position`.
    hash: Sha256,
    checkpoints: VecDeque<(u64, Sha256)>,
}

impl Source {
    /// Lists the files, or prepares to read standard input.
    pub(super) fn open(paths: &[PathBuf]) -> Result<Self, Failure> {
        let input = match paths {
            [path] if path.as_os_str() == STDIO => Input::Stdin(Replay::new(standard_input().map_err(anyhow::Error::new)?)),
            _ if paths.iter().any(|path| path.as_os_str() == STDIO) => {
                return Err(Failure::Usage("standard input cannot be sent together with files".to_owned()));
            }
            _ => Input::Files(Box::new(Tree::scan(paths)?)),
        };
        Ok(Self { input, position: 0, hash: Sha256::new(), checkpoints: VecDeque::new() })
    }

    pub(super) fn offer(&self) -> Offer {
        match &self.input {
            Input::Files(tree) => tree.offer(),
            Input::Stdin(_) => {
                let mut offer = Offer::new("stdin".to_owned(), 0);
                offer.is_stream = true;
                offer
            }
        }
    }

    /// The manifest that follows the offer.
    pub(super) fn entries(&self) -> &[Entry] {
        match &self.input {
            Input::Files(tree) if !tree.is_single_file() => tree.entries(),
            Input::Files(_) | Input::Stdin(_) => &[],
        }
    }

    /// Fails if a file has changed since it was listed.
    pub(super) fn check(&self) -> Result<(), Failure> {
        match &self.input {
            Input::Files(tree) => tree.check(),
            Input::Stdin(_) => Ok(()),
        }
    }

    /// Continues at `offset` if the bytes before it have the hash `prefix`, and else at 0. Returns which. `check` can end the search.
    pub(super) fn resume(
        &mut self,
        offset: u64,
        prefix: Option<Hash>,
        check: impl Fn() -> Result<(), Stopped>,
    ) -> Result<u64, Stopped> {
        let known = match &self.input {
            Input::Files(tree) => tree.len(),
            Input::Stdin(replay) => replay.len(),
        };
        if offset <= known {
            self.rewind(offset);
            while self.position < offset {
                check()?;
                self.read(usize::try_from(offset - self.position).map_or(CHUNK_LEN, |left| left.min(CHUNK_LEN)))?;
            }
            if prefix.is_none_or(|prefix| prefix == self.hash()) {
                return Ok(offset);
            }
        }
        self.rewind(0);
        Ok(0)
    }

    /// Goes back to the last checkpoint that is not after `offset`.
    fn rewind(&mut self, offset: u64) {
        self.checkpoints.retain(|(position, _)| *position <= offset);
        (self.position, self.hash) = self.checkpoints.back().cloned().unwrap_or_default();
    }

    /// Returns the next bytes; none at the end.
    pub(super) fn next_chunk(&mut self) -> Result<Vec<u8>, Failure> {
        self.read(CHUNK_LEN)
    }

    fn read(&mut self, len_max: usize) -> Result<Vec<u8>, Failure> {
        let chunk = match &mut self.input {
            Input::Files(tree) => tree.read_at(self.position, len_max)?,
            Input::Stdin(replay) => replay.read_at(self.position, len_max)?,
        };
        self.hash.update(&chunk);
        self.position += chunk.len() as u64;
        if self.position >= self.checkpoints.back().map_or(0, |(position, _)| *position) + CHECKPOINT_INTERVAL {
            if self.checkpoints.len() == CHECKPOINTS_MAX {
                self.checkpoints.pop_front();
            }
            self.checkpoints.push_back((self.position, self.hash.clone()));
        }
        Ok(chunk)
    }

    /// The hash of everything up to the current position.
    pub(super) fn hash(&self) -> Hash {
        self.hash.clone().finalize().into()
    }
}
