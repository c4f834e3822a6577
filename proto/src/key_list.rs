//! Reads a list of client keys as people type it and as spreadsheets save it (`admission.md`).
//!
//! With a header row the list is a table, and the titles say which column is which. Otherwise each line has one key, and the text
//! beside it is a name and a user.

mod cells;
mod comments;
mod header;
mod reader;
mod remarks;
mod row;

use std::borrow::Cow;

use crate::derp::info::is_app_name;
use crate::key::{NodePublic, TypedKeyError};
use crate::text::{self, NotText};
pub use remarks::Remarks;

/// Whether a list allows or denies keys.
///
/// Any comment style disables a key in an allow list, but only `#` does in a deny list. Earlier releases still deny a key that
/// follows `//`, and an upgrade must not admit it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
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
#[non_exhaustive]
pub enum Entry<'a> {
    Title {
        line: usize,
    },
    Header {
        portable: Option<String>,
    },
    Comment {
        line: usize,
        has_key: bool,
    },
    Row {
        row: Row<'a>,
        resembles_comment: bool,
    },
    /// A line of an allow list that may be a comment. Its key is not admitted.
    Doubtful {
        line: usize,
    },
}

impl<'a> Entry<'a> {
    #[must_use]
    pub fn into_row(self) -> Option<Row<'a>> {
        if let Self::Row { row, .. } = self { Some(row) } else { None }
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
    #[doc(hidden)]
    #[must_use]
    pub fn app(&self) -> Option<&str> {
        // Strip the quotes and empty cells that a spreadsheet's export adds.
        let entry = self.text.split('#').next()?.trim().trim_matches(['"', ',', ';']);
        entry.strip_prefix("app:").map(str::trim).filter(|name| is_app_name(name))
    }
}

/// As [`text::decode`], but reads a line that is not UTF-8 as Windows-1252, in which Excel saves CSV.
///
/// # Errors
/// The bytes are not text.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    let line =
        |line| str::from_utf8(line).map_or_else(|_| encoding_rs::WINDOWS_1252.decode_without_bom_handling(line).0, Cow::from);
    match text::decode(bytes) {
        Err(NotText::OtherEncoding { .. }) => Ok(Cow::Owned(bytes.split_inclusive(|byte| *byte == b'\n').map(line).collect())),
        decoded => decoded,
    }
}

/// The entries of a list.
pub fn entries(text: &str, purpose: Purpose) -> impl Iterator<Item = Entry<'_>> {
    reader::read(text, purpose)
}

/// The rows of an allow list.
pub fn rows(text: &str) -> impl Iterator<Item = Row<'_>> {
    entries(text, Purpose::Allow).filter_map(Entry::into_row)
}

/// Whether a list has neither a row nor a comment, as after a failed script or export.
#[must_use]
pub fn is_vacant(text: &str) -> bool {
    entries(text, Purpose::Allow).all(|entry| matches!(entry, Entry::Title { .. } | Entry::Header { .. }))
}

/// Rewrites the list so that release 0.3.0 reads the same keys from it: titles and comments start with `#`, and the header is in
/// English. Every line keeps its number.
#[must_use]
pub fn portable(text: &str, purpose: Purpose) -> String {
    let (mut result, mut copied, is_vacant) = (String::with_capacity(text.len()), 0, is_vacant(text));
    let line_breaks = |text: &str| text.matches(['\r', '\n']).collect::<String>();
    for (span, entry) in reader::read_unusual(text, purpose) {
        let written = &text[span.clone()];
        let replacement = match entry {
            Entry::Header { portable: Some(header) } => header + &line_breaks(written),
            // Blank the title instead of commenting it out, because a comment marks a list as intentionally empty.
            Entry::Title { .. } if is_vacant => line_breaks(written),
            Entry::Doubtful { .. } if !comments::starts_with_hash(written) => {
                written.split_inclusive(['\r', '\n']).map(mark_doubtful).collect()
            }
            Entry::Title { .. } | Entry::Comment { .. } if !comments::starts_with_hash(written) => {
                written.split_inclusive(['\r', '\n']).map(comment_out).collect()
            }
            _ => continue,
        };
        result.extend([&text[copied..span.start], &replacement]);
        copied = span.end;
    }
    result + &text[copied..]
}

fn mark_doubtful(line: &str) -> String {
    if line.trim().is_empty() { line.to_owned() } else { format!("{}{line}", comments::STORED_DOUBT) }
}

fn comment_out(line: &str) -> String {
    if line.trim().is_empty() {
        return line.to_owned();
    }
    let comment = format!("# {line}");
    if header::starts_with_number_sign(&comment) { format!("#{comment}") } else { comment }
}

#[cfg(test)]
mod tests;
