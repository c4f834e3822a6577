//! Reports the lines of a valid list that may not do what their author meant.

use std::collections::BTreeMap;

use super::{Entry, Purpose, entries};

const LINES_SHOWN_MAX: usize = 5;

/// What an entry is, in the order of the report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    CommentedKey,
    /// A key of an allow list behind a mark other than `#`.
    Doubtful,
    /// A key that is listed although it looks commented out.
    StillListed,
    Unreadable,
    Title,
    Header,
    Comment,
    Row,
}

/// The number of suspicious lines of each kind, and the first line numbers. Their text may hold a misplaced secret.
#[derive(Debug, Default)]
pub struct Remarks(BTreeMap<Kind, (usize, Vec<String>)>);

impl Remarks {
    /// The remarks on a whole list.
    #[must_use]
    pub fn on(text: &str, purpose: Purpose) -> Self {
        let mut remarks = Self::default();
        entries(text, purpose).for_each(|entry| remarks.add(&entry));
        remarks
    }

    pub fn add(&mut self, entry: &Entry<'_>) {
        for kind in entry.is_unreadable.then_some(Kind::Unreadable).into_iter().chain([entry.kind]) {
            let (count, lines) = self.0.entry(kind).or_default();
            *count += 1;
            lines.extend((*count <= LINES_SHOWN_MAX).then(|| entry.line.to_string()));
        }
    }

    /// One sentence for each kind of line.
    #[must_use]
    pub fn sentences(&self) -> Vec<String> {
        self.0.iter().filter_map(describe).collect()
    }

    /// The sentences about lines that the author should correct.
    #[must_use]
    pub fn doubts(&self) -> Vec<String> {
        self.0.range(Kind::Doubtful..=Kind::Unreadable).filter_map(describe).collect()
    }
}

fn describe((kind, (count, lines)): (&Kind, &(usize, Vec<String>))) -> Option<String> {
    let mark = ": to remove a key, start its line with `# `; to list it, delete the comment mark before it or on a line above";
    let save = ": the keys apply, but unreadable names are left out; save the file as UTF-8";
    let (one, many, advice) = match kind {
        Kind::CommentedKey => ("key in a comment is ignored", "keys in comments are ignored", ""),
        Kind::Doubtful => {
            ("key may be commented out, and is not admitted", "keys may be commented out, and are not admitted", mark)
        }
        Kind::StillListed => {
            ("key looks commented out, but is still listed", "keys look commented out, but are still listed", mark)
        }
        Kind::Unreadable => ("line is not UTF-8", "lines are not UTF-8", save),
        Kind::Title => ("row without a key is skipped as a title", "rows without a key are skipped as titles", ""),
        Kind::Header | Kind::Comment | Kind::Row => return None,
    };
    let (numbers, more) = (lines.join(", "), if *count > lines.len() { ", …" } else { "" });
    Some(if *count == 1 {
        format!("1 {one} (line {numbers}){advice}")
    } else {
        format!("{count} {many} (lines {numbers}{more}){advice}")
    })
}
