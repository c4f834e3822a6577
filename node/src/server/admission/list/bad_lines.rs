//! Lines of a list that are no key, and for whom they may stand.

use std::collections::HashSet;
use std::path::Path;

use causeway_proto::key::{NodePublic, TypedKeyError};

use super::ListError;

/// So many digits in a row are of one key only.
const TELLING_DIGITS: usize = 16;

/// Runs of digits that are remembered: some hundred lines. With more the file is no list, and may stand for anybody.
const RUNS_MAX: usize = 16_384;

/// Lines that are no key.
#[derive(Debug)]
pub(super) struct BadLines {
    first: usize,
    why: TypedKeyError,
    count: usize,
    /// Every run of digits in them.
    runs: HashSet<[u8; TELLING_DIGITS]>,
    /// One of them does not show for whom it stands.
    any: bool,
}

impl BadLines {
    /// None yet; the first will be line `first`, which is `why`.
    pub(super) fn first(first: usize, why: TypedKeyError) -> Self {
        Self { first, why, count: 0, runs: HashSet::new(), any: false }
    }

    /// Notes a line; `is_cut`: further ones may be missing after it.
    pub(super) fn add(&mut self, line: &str, why: TypedKeyError, is_cut: bool) {
        self.count += 1;
        // The digits of another key say nothing about the one that was meant, and those of a secret are kept nowhere.
        self.any |= is_cut || why != TypedKeyError::NoKey;
        if self.any {
            return;
        }
        let line = line.to_ascii_lowercase();
        let mut runs = line.as_bytes().array_windows().filter(|run| run.iter().all(u8::is_ascii_hexdigit)).copied().peekable();
        self.any = runs.peek().is_none() || self.runs.len() > RUNS_MAX;
        self.runs.extend(runs);
    }

    /// Whether one of them may be what is left of this key's line.
    pub(super) fn may_stand_for(&self, key: &NodePublic) -> bool {
        self.any || key.to_untyped_hex().as_bytes().array_windows::<TELLING_DIGITS>().any(|run| self.runs.contains(run))
    }

    /// Names the first of them.
    pub(super) fn error(&self, path: &Path) -> ListError {
        ListError::Line { path: path.to_owned(), line: self.first, why: self.why, more: self.count - 1 }
    }
}
