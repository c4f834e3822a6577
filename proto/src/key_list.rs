//! Reads a list of client keys as people type it and as spreadsheets save it (`admission.md`).
//!
//! With a header row the list is a table, and the titles say which column is which. Otherwise each line has one key, and the text
//! beside it is a name and a user. Stored policies are parsed again, so a change to [`entries`] changes whom they admit; a
//! stricter rule belongs in [`Entry::in_file`].

mod cells;
mod comments;
mod header;
mod reader;
mod remarks;
mod row;

use std::borrow::Cow;
use std::ops::Range;

use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};

use crate::derp::info::is_app_name;
use crate::key::{NodePublic, TypedKeyError};
use crate::text::NotText;
pub use reader::entries;
use remarks::Kind;
pub use remarks::Remarks;

/// Stands for bytes that are not text.
const UNREADABLE: char = char::REPLACEMENT_CHARACTER;
/// Precedes a line of a stored list that has a comment mark other than `#`.
const STORED_DOUBT: &str = "#? ";

/// Whether a list allows or denies keys. Any comment mark disables a key in an allow list, but only `#` does in a deny list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    Allow,
    Deny,
}

impl Purpose {
    /// The purpose of a file that is embedded in a policy, if it is a key list.
    #[must_use]
    pub fn of_embedded(name: &str) -> Option<Self> {
        match name.rsplit('.').next() {
            Some("allow") => Some(Self::Allow),
            Some("deny") => Some(Self::Deny),
            _ => None,
        }
    }
}

/// A part of a list that is not blank.
#[derive(Debug)]
pub struct Entry<'a> {
    kind: Kind,
    line: usize,
    span: Range<usize>,
    is_unreadable: bool,
    has_unknown_mark: bool,
    row: Option<Row<'a>>,
}

impl<'a> Entry<'a> {
    #[must_use]
    pub fn into_row(self) -> Option<Row<'a>> {
        self.row
    }

    /// The entry as it applies in a file rather than in a stored policy: an allow list admits no key behind an unknown mark.
    #[must_use]
    pub fn in_file(self, purpose: Purpose) -> Self {
        if purpose == Purpose::Allow && self.has_unknown_mark { Self { kind: Kind::Doubtful, row: None, ..self } } else { self }
    }
}

/// A data row: one that is not blank, a comment, a title or the header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row<'a> {
    /// The number of the row's first line, counted from 1.
    pub line: usize,
    /// The row as written. It may hold a misplaced secret.
    pub text: Cow<'a, str>,
    pub key: Result<NodePublic, TypedKeyError>,
    /// The machine and its user. Either may be empty.
    pub names: [String; 2],
    /// Whether the row ends the text without a line break.
    pub is_last: bool,
}

impl Row<'_> {
    /// The name in a row `app:NAME`, which only a deny list may have.
    #[must_use]
    pub fn app(&self) -> Option<&str> {
        // Strip the quotes and empty cells that a spreadsheet's export adds.
        let entry = self.text.split('#').next()?.trim().trim_matches(['"', ',', ';']);
        entry.strip_prefix("app:").map(str::trim).filter(|name| is_app_name(name))
    }
}

/// Decodes a list. Keys are ASCII, so they survive any encoding; other text may become U+FFFD, which [`Remarks`] reports.
///
/// # Errors
/// The bytes are binary data.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    // A byte-order mark overrides this. Read as UTF-8, one byte of a UTF-16 letter could be a `#` that hides a denied key.
    let encoding = [UTF_16BE, UTF_16LE].into_iter().zip(bytes).find(|(_, byte)| **byte == 0).map_or(UTF_8, |(wide, _)| wide);
    let is_wide = Encoding::for_bom(bytes).map_or(encoding, |(marked, _)| marked) != UTF_8;
    match is_wide.then(|| appended_at(bytes)).flatten() {
        Some(at) => Ok(format!("{}{}", decode_as(encoding, &bytes[..at])?, decode_as(UTF_8, &bytes[at..])?).into()),
        None => decode_as(encoding, bytes),
    }
}

/// Where a list in UTF-16 continues in UTF-8, as after `echo KEY >>list`. Read as UTF-16, that key would be lost.
fn appended_at(bytes: &[u8]) -> Option<usize> {
    let has_entry = |run: &&[u8]| run.len() > 4 && String::from_utf8_lossy(run).lines().any(reader::is_entry);
    let run = bytes.split(|byte| *byte == 0).find(has_entry)?;
    // The byte-order mark, or the rest of the last character, is still UTF-16.
    Some((run.as_ptr().addr() - bytes.as_ptr().addr()).max(1).next_multiple_of(2))
}

fn decode_as<'a>(encoding: &'static Encoding, bytes: &'a [u8]) -> Result<Cow<'a, str>, NotText> {
    match encoding.decode(bytes) {
        (text, ..) if text.contains("\0\0") => Err(NotText::Binary),
        (text, _, false) if !text.contains('\0') => Ok(text),
        // The spaces keep an unreadable quote or space apart from the key beside it.
        (text, ..) => Ok(text.replace('\0', "").replace(|c| matches!(c, UNREADABLE | '\u{1}'..='\u{8}'), " \u{fffd} ").into()),
    }
}

/// Whether a list has neither a row nor a comment, as after a failed script or export.
#[must_use]
pub fn is_vacant(text: &str) -> bool {
    entries(text, Purpose::Allow).all(|entry| matches!(entry.kind, Kind::Title | Kind::Header))
}

/// The list as a policy stores it. Every comment starts with `#`, so that all nodes read the same keys, whatever their release.
#[must_use]
pub fn to_stored(text: &str, purpose: Purpose) -> String {
    let (mut stored, mut copied, is_vacant) = (String::with_capacity(text.len()), 0, is_vacant(text));
    for Entry { kind, span, is_unreadable, row, .. } in entries(text, purpose).map(|entry| entry.in_file(purpose)) {
        let written = &text[span.clone()];
        let replacement = match (kind, row) {
            (Kind::StillListed, Some(row)) if purpose == Purpose::Deny => row.text.into_owned(),
            (Kind::Title, _) if is_unreadable && is_vacant => written.matches(['\r', '\n']).collect(),
            (Kind::Comment | Kind::CommentedKey | Kind::Doubtful, _) if !comments::starts_with_hash(written) => {
                let lines = written.split_inclusive(['\r', '\n']);
                lines.flat_map(|line| [if line.trim().is_empty() { "" } else { STORED_DOUBT }, line]).collect()
            }
            _ => continue,
        };
        // A line with several keys becomes several lines.
        stored.extend([text.get(copied..span.start).unwrap_or("\n"), &replacement]);
        copied = span.end;
    }
    stored + &text[copied..]
}

#[cfg(test)]
mod tests;
