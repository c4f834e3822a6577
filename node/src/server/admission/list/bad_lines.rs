//! Tracks the invalid lines of a key list, and which keys they may have been meant to name.

use std::collections::HashSet;
use std::path::Path;

use causeway_proto::key::{NodePublic, TypedKeyError};

use super::ListError;

/// A run of this many hex digits identifies a single key.
const IDENTIFYING_DIGITS: usize = 16;

/// The most digit runs that are stored, enough for a few hundred lines. Beyond this, the invalid lines may name any
/// key.
const RUNS_MAX: usize = 16_384;

/// The invalid lines of one file.
#[derive(Debug)]
pub(super) struct BadLines {
    first: usize,
    why: TypedKeyError,
    count: usize,
    /// Every run of [`IDENTIFYING_DIGITS`] hex digits in those lines.
    runs: HashSet<[u8; IDENTIFYING_DIGITS]>,
    /// Whether some line does not show which key it was meant to name.
    pub(super) is_vague: bool,
    /// The file ends within a key, so further lines may be missing.
    pub(super) is_truncated: bool,
}

impl BadLines {
    /// An empty record, for a file whose first invalid line is number `first`, with the error `why`.
    pub(super) fn first(first: usize, why: TypedKeyError) -> Self {
        Self { first, why, count: 0, runs: HashSet::new(), is_vague: false, is_truncated: false }
    }

    /// Records a line. `is_last`: no line break follows it.
    pub(super) fn add(&mut self, line: &str, why: TypedKeyError, is_last: bool) {
        self.count += 1;
        // The digits of another kind of key identify no client, and those of a private key must not be stored.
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

    /// Whether an invalid line contains part of `key`.
    pub(super) fn resembles(&self, key: &NodePublic) -> bool {
        key.to_untyped_hex().as_bytes().array_windows::<IDENTIFYING_DIGITS>().any(|run| self.runs.contains(run))
    }

    /// The error that reports the first invalid line.
    pub(super) fn error(&self, path: &Path) -> ListError {
        ListError::Line { path: path.to_owned(), line: self.first, why: self.why, more: self.count - 1 }
    }
}
