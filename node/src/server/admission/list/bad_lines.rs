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
    /// One of them does not show which key it stands for.
    pub(super) is_vague: bool,
    /// The file ends within a key, so further lines may be missing.
    pub(super) is_truncated: bool,
}

impl BadLines {
    /// None yet; the first will be line `first`, which is `why`.
    pub(super) fn first(first: usize, why: TypedKeyError) -> Self {
        Self { first, why, count: 0, runs: HashSet::new(), is_vague: false, is_truncated: false }
    }

    /// Records a line. `is_last`: no line break follows it.
    pub(super) fn add(&mut self, line: &str, why: TypedKeyError, is_last: bool) {
        self.count += 1;
        // The digits of another kind of key say nothing, and those of a secret are kept nowhere.
        if why != TypedKeyError::NoKey || self.runs.len() > RUNS_MAX {
            self.is_vague = true;
            return;
        }
        let line = line.to_ascii_lowercase();
        let before_digits = line.trim_end_matches(|c: char| c.is_ascii_hexdigit());
        self.is_truncated |= is_last && (before_digits.ends_with("nodekey:") || "nodekey:".starts_with(before_digits));
        let mut runs = line.as_bytes().array_windows().filter(|run| run.iter().all(u8::is_ascii_hexdigit)).copied().peekable();
        self.is_vague |= runs.peek().is_none();
        self.runs.extend(runs.take(RUNS_MAX));
    }

    /// Whether one of them has a part of this key.
    pub(super) fn resembles(&self, key: &NodePublic) -> bool {
        key.to_untyped_hex().as_bytes().array_windows::<TELLING_DIGITS>().any(|run| self.runs.contains(run))
    }

    /// Names the first of them.
    pub(super) fn error(&self, path: &Path) -> ListError {
        ListError::Line { path: path.to_owned(), line: self.first, why: self.why, more: self.count - 1 }
    }
}
