//! Reports the lines of a valid list that may not do what their author meant.

use super::{Entry, Purpose, reader};

const LINES_SHOWN_MAX: usize = 5;

#[derive(Debug, Default)]
struct Lines {
    count: usize,
    first: Vec<usize>,
}

impl Lines {
    fn add(&mut self, line: usize) {
        self.count += 1;
        if self.first.len() < LINES_SHOWN_MAX {
            self.first.push(line);
        }
    }

    fn describe(&self, singular: &str, plural: &str, advice: &str) -> Option<String> {
        let numbers = self.first.iter().map(usize::to_string).collect::<Vec<_>>().join(", ");
        let more = if self.count > self.first.len() { ", …" } else { "" };
        match self.count {
            0 => None,
            1 => Some(format!("1 {singular} (line {numbers}){advice}")),
            count => Some(format!("{count} {plural} (lines {numbers}{more}){advice}")),
        }
    }
}

/// The suspicious lines of a list, by kind. Only line numbers are kept, because a line may hold a misplaced secret.
#[derive(Debug, Default)]
pub struct Remarks {
    commented: Lines,
    doubtful_listed: Lines,
    doubtful_ignored: Lines,
    titles: Lines,
}

impl Remarks {
    /// The remarks on a whole list.
    #[must_use]
    pub fn on(text: &str, purpose: Purpose) -> Self {
        let mut remarks = Self::default();
        for (_, entry) in reader::read_unusual(text, purpose) {
            remarks.add(&entry);
        }
        remarks
    }

    pub fn add(&mut self, entry: &Entry<'_>) {
        match entry {
            Entry::Comment { line, has_key: true } => self.commented.add(*line),
            Entry::Row { row, resembles_comment: true } if row.key.is_ok() => self.doubtful_listed.add(row.line),
            Entry::Doubtful { line } => self.doubtful_ignored.add(*line),
            Entry::Title { line } => self.titles.add(*line),
            _ => {}
        }
    }

    /// One sentence for each kind of line.
    #[must_use]
    pub fn sentences(&self) -> Vec<String> {
        let commented = self.commented.describe("key in a comment is ignored", "keys in comments are ignored", "");
        let titles =
            self.titles.describe("row without a key is skipped as a title", "rows without a key are skipped as titles", "");
        commented.into_iter().chain(self.doubts()).chain(titles).collect()
    }

    /// The sentences about keys that may or may not be commented out.
    #[doc(hidden)]
    #[must_use]
    pub fn doubts(&self) -> Vec<String> {
        let advice =
            ": to remove a key, start its line with `# `; to list it, delete the comment mark before it or on a line above";
        let sentences = [
            self.doubtful_ignored.describe(
                "key may be commented out, and is not admitted",
                "keys may be commented out, and are not admitted",
                advice,
            ),
            self.doubtful_listed.describe(
                "key looks commented out, but is still listed",
                "keys look commented out, but are still listed",
                advice,
            ),
        ];
        sentences.into_iter().flatten().collect()
    }
}
