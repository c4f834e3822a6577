//! What is sent, as one sequence of bytes that can be resumed at an offset.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::path::PathBuf;

use causeway_proto::transfer::Offer;
use causeway_proto::transfer::manifest::Entry;

use super::exclude::Excludes;
use super::hash::{Hash, Hasher};
use super::notice::Notices;
use super::replay::Replay;
use super::tree::{Piece, Tree};
use super::wire::{Stopped, Wire};
use super::{CHUNK_LEN, STDIO};
use crate::base::failure::Failure;
use crate::base::stdio::Chunks;

/// The hash state is saved after this many bytes, so that resuming rereads little. The last `CHECKPOINTS_MAX` states are kept.
const CHECKPOINT_INTERVAL: u64 = 1 << 20;
const CHECKPOINTS_MAX: usize = 256;

enum Input {
    Files(Box<Tree>),
    Stdin(Replay),
}

pub(super) struct Source {
    input: Input,
    position: u64,
    /// The hash of the bytes before `position`.
    hash: Hasher,
    checkpoints: VecDeque<(u64, Hasher)>,
    /// The length and hash of what the receiver has of later files, by their offset.
    kept: BTreeMap<u64, (u64, Hash)>,
    /// Whether a receiver may have seen the manifest, which must not change afterwards.
    is_offered: bool,
}

impl Source {
    pub(super) fn files(paths: &[PathBuf], excludes: Excludes) -> Result<Self, Failure> {
        if paths.iter().any(|path| path.as_os_str() == STDIO) {
            return Err(Failure::Usage("standard input cannot be sent together with files".to_owned()));
        }
        Ok(Self::new(Input::Files(Box::new(Tree::scan(paths, excludes)?))))
    }

    pub(super) fn stream(input: Chunks) -> Self {
        Self::new(Input::Stdin(Replay::new(input)))
    }

    fn new(input: Input) -> Self {
        Self {
            input,
            position: 0,
            hash: Hasher::default(),
            checkpoints: VecDeque::new(),
            kept: BTreeMap::new(),
            is_offered: false,
        }
    }

    pub(super) fn tree(&self) -> Option<&Tree> {
        if let Input::Files(tree) = &self.input { Some(tree) } else { None }
    }

    /// Prepares for a connection. From the first one on, the manifest is fixed.
    pub(super) fn connect(&mut self) -> Result<(), Failure> {
        self.kept.clear();
        match (&mut self.input, std::mem::replace(&mut self.is_offered, true)) {
            (Input::Files(tree), false) => tree.refresh(),
            _ => Ok(()),
        }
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

    /// See [`Tree::check`].
    pub(super) fn check(&self) -> Notices {
        self.tree().map(Tree::check).unwrap_or_default()
    }

    /// Resumes at `offset` if the bytes before it have the hash `prefix`, and otherwise restarts at 0. Returns the offset chosen.
    pub(super) fn resume(&mut self, offset: u64, prefix: Hash, wire: &Wire) -> Result<u64, Stopped> {
        let known = match &self.input {
            Input::Files(tree) => tree.len(),
            Input::Stdin(replay) => replay.len(),
        };
        if offset <= known {
            self.rewind(offset);
            while self.position < offset {
                self.read(offset, wire)?;
            }
            if self.position == offset && prefix == self.hash() {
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

    /// Records that the receiver has `len` bytes with this hash for the entry `index`.
    pub(super) fn set_kept(&mut self, index: usize, len: u64, hash: Hash) {
        let fits = |range: &Range<u64>| range.start >= self.position && (1..=range.end - range.start).contains(&len);
        let range = self.tree().and_then(|tree| tree.range(index)).filter(fits);
        self.kept.extend(range.map(|range| (range.start, (len, hash))));
    }

    pub(super) fn next_piece(&mut self, wire: &Wire) -> Result<Piece, Stopped> {
        if let Some((len, expected)) = self.kept.remove(&self.position) {
            let (start, before, mut own) = (self.position, self.hash.clone(), Hasher::default());
            while self.position < start + len
                && let Piece::Data(data) = self.read(start + len, wire)?
            {
                own.update(&data);
            }
            if own.hash() == expected {
                return Ok(Piece::Kept(len));
            }
            self.rewind(start);
            (self.position, self.hash) = (start, before);
        }
        self.read(self.kept.range(self.position..).next().map_or(u64::MAX, |(start, _)| *start), wire)
    }

    /// Reads a chunk that ends at the offset `end` at the latest.
    fn read(&mut self, end: u64, wire: &Wire) -> Result<Piece, Stopped> {
        wire.check()?;
        let len_max = (end - self.position).min(CHUNK_LEN as u64) as usize;
        let piece = match &mut self.input {
            Input::Files(tree) => tree.read_at(self.position, len_max),
            Input::Stdin(replay) => {
                if self.position == replay.len() {
                    wire.wait_for(replay.fill())??;
                }
                Piece::Data(replay.read_at(self.position, len_max)?)
            }
        };
        if let Piece::Data(data) = &piece {
            self.hash.update(data);
        }
        self.position += piece.len();
        if self.position >= self.checkpoints.back().map_or(0, |(position, _)| *position) + CHECKPOINT_INTERVAL {
            if self.checkpoints.len() == CHECKPOINTS_MAX {
                self.checkpoints.pop_front();
            }
            self.checkpoints.push_back((self.position, self.hash.clone()));
        }
        Ok(piece)
    }

    /// The hash of everything up to the current position.
    pub(super) fn hash(&self) -> Hash {
        self.hash.hash()
    }
}
