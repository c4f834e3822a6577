//! Sorts the lines of a key list into titles, comments and rows.

use std::borrow::Cow;
use std::ops::Range;

use super::cells::{Splitter, continuation_len, is_separator, separator_of};
use super::comments::{
    Blocks, Commented, STORED_DOUBT, column_between_semicolons, mark_of, starts_with_hash, starts_with_mark,
    starts_with_semicolon, without_empty_cells,
};
use super::header::{Header, starts_with_number_sign};
use super::{Entry, Purpose, Row, row};
use crate::key::KEY_LEN;
use crate::network::hex_run;

/// Maximum number and length of the title rows above the first key. In a file that exceeds either, they are not treated as
/// titles.
const HEAD_ROWS_MAX: usize = 32;
const HEAD_ROW_LEN_MAX: usize = 1 << 20;

/// A line that is not blank, with those that continue its quoted cells.
struct Record<'a> {
    line: usize,
    span: Range<usize>,
    text: Cow<'a, str>,
    is_last: bool,
}

fn records(text: &str) -> impl Iterator<Item = Record<'_>> {
    let mut lines = (1..).zip(text.split('\n').flat_map(|line| line.strip_suffix('\r').unwrap_or(line).split('\r'))).peekable();
    let offset = |line: &str| line.as_ptr().addr() - text.as_ptr().addr();
    std::iter::from_fn(move || {
        let (line, first) = lines.find(|(_, line)| !is_blank(line))?;
        let (mut text, mut last) = (Cow::from(first), first);
        if first.contains('"') && !starts_with_hash(first) {
            let is_comment = starts_with_mark(first) || first.starts_with("; ");
            for _ in 0..continuation_len(first, is_comment, lines.clone().map(|(_, line)| line)) {
                (_, last) = lines.next()?;
                text = format!("{text} {last}").into();
            }
        }
        Some(Record { line, span: offset(first)..offset(last) + last.len(), text, is_last: lines.peek().is_none() })
    })
}

/// Whether a line is empty, a row of empty cells, or Excel's `sep=;`.
fn is_blank(line: &str) -> bool {
    let rest = without_empty_cells(line);
    rest.is_empty() || (rest.starts_with("sep=") && rest.len() <= "sep=;\"".len())
}

fn has_key(text: &str) -> bool {
    hex_run(text, 2 * KEY_LEN).is_some()
}

/// Whether `text` contains a key or a fragment of one, or is an `app:` entry.
fn is_entry(text: &str) -> bool {
    text.contains("key:")
        || text == "nodekey"
        || hex_run(text, KEY_LEN / 2).is_some()
        || without_empty_cells(text).starts_with("app:")
}

/// The records that may be titles or the header, and whether any entry follows them.
fn head_of<'a>(text: &'a str, blocks: &Blocks) -> (Vec<Record<'a>>, bool) {
    let (mut head, mut has_entries) = (Vec::new(), false);
    for record in records(text) {
        let is_hashed = starts_with_hash(&record.text);
        if is_entry(&record.text) {
            has_entries = true;
            if !is_hashed {
                break;
            }
        } else if head.len() == HEAD_ROWS_MAX || (!is_hashed && record.text.len() > HEAD_ROW_LEN_MAX) {
            has_entries = false;
            break;
        } else if !is_hashed || starts_with_number_sign(&record.text) {
            head.push(record);
        }
    }
    // Drop rows that look like comments, except the first row. Release 0.3.0 accepts that one as the header even after a comment
    // mark other than `#`, so it remains a candidate here too.
    let first = head.iter().find(|record| !starts_with_hash(&record.text)).map(|record| record.line);
    head.retain(|Record { line, span, text, .. }| {
        if starts_with_hash(text) {
            return has_entries;
        }
        Some(*line) == first
            || !(starts_with_mark(text) || text.starts_with("; ") || blocks.cover(span.start, text) != Commented::No)
    });
    (head, has_entries)
}

struct Reader {
    purpose: Purpose,
    splitter: Splitter,
    blocks: Blocks,
    header: Option<Header>,
    /// The line numbers of the header and of the last title, or 0.
    header_line: usize,
    head_end: usize,
    has_semicolon_header: bool,
    /// The key's column in the first data row, counted in semicolons. `None` if every row starts with a semicolon.
    usual_column: Option<usize>,
    /// Whether the header or the first data row has a space after a semicolon.
    is_spaced: bool,
}

pub(super) fn read(text: &str, purpose: Purpose) -> impl Iterator<Item = Entry<'_>> {
    let mut reader = Reader::new(text, purpose);
    records(text).map(move |record| reader.entry(record))
}

/// All entries but the ordinary rows, which are costly to parse. Each comes with the bytes that it spans.
pub(super) fn read_unusual(text: &str, purpose: Purpose) -> impl Iterator<Item = (Range<usize>, Entry<'_>)> {
    let mut reader = Reader::new(text, purpose);
    records(text).filter_map(move |record| {
        if reader.is_ordinary_row(&record) {
            return None;
        }
        Some((record.span.clone(), reader.entry(record)))
    })
}

impl Reader {
    fn new(text: &str, purpose: Purpose) -> Self {
        let (mut splitter, blocks) = (Splitter::new(), Blocks::of(text));
        let (head, has_entries) = head_of(text, &blocks);
        let sample = records(text).find(|Record { span, text, .. }| {
            has_key(text)
                && !starts_with_hash(text)
                && !starts_with_semicolon(text)
                && mark_of(text).max(blocks.cover(span.start, text)) <= Commented::Perhaps
        });
        let rows: Vec<&str> = head.iter().map(|record| &*record.text).collect();
        let found = Header::find(&rows, &mut splitter);
        // One word, such as `Keys`, is a title if the keys are in another column.
        let mut is_title = |header: &Header| {
            rows[header.row].split(is_separator).filter(|cell| !is_blank(cell)).count() == 1
                && sample.as_ref().is_some_and(|sample| row::read(&sample.text, Some(header), &mut splitter).0.is_err())
        };
        let (header, head_len) = found.filter(|(header, _)| !is_title(header)).unzip();
        let head_len = head_len.unwrap_or(if has_entries { head.len() } else { 0 });
        let header_record = header.as_ref().map(|header| &head[header.row]);

        let usual_column = sample.as_ref().map(|record| column_between_semicolons(&record.text).unwrap_or(0));
        let is_comment = |text: &str| text.starts_with("; ") || (starts_with_semicolon(text) && usual_column == Some(0));
        let table_record = header_record.filter(|record| separator_of(&record.text) == b';' && !is_comment(&record.text));
        Self {
            purpose,
            splitter,
            blocks,
            header,
            header_line: header_record.map_or(0, |record| record.line),
            head_end: head[..head_len].last().map_or(0, |record| record.line),
            has_semicolon_header: table_record.is_some(),
            usual_column,
            is_spaced: table_record.into_iter().chain(&sample).any(|record| record.text.contains("; ")),
        }
    }

    fn is_ordinary_row(&mut self, Record { line, span, text, .. }: &Record<'_>) -> bool {
        *line > self.head_end.max(self.header_line)
            && !starts_with_hash(text)
            && self.commented(span.start, text) == Commented::No
    }

    fn entry<'a>(&mut self, Record { line, span, text, is_last }: Record<'a>) -> Entry<'a> {
        if line == self.header_line {
            return Entry::Header { portable: self.header.as_mut().and_then(|header| header.portable.take()) };
        }
        let allows = self.purpose == Purpose::Allow;
        if starts_with_hash(&text) {
            let has_key = has_key(&text);
            let is_doubtful = allows && has_key && text.starts_with(STORED_DOUBT);
            return if is_doubtful { Entry::Doubtful { line } } else { Entry::Comment { line, has_key } };
        }
        let commented = self.commented(span.start, &text);
        match commented {
            Commented::No => {}
            Commented::Probably if allows && has_key(&text) => return Entry::Doubtful { line },
            Commented::Probably | Commented::Yes if allows => return Entry::Comment { line, has_key: has_key(&text) },
            _ if !is_entry(&text) => return Entry::Comment { line, has_key: false },
            _ => {}
        }
        if line <= self.head_end {
            return Entry::Title { line };
        }
        let (key, names) = row::read(&text, self.header.as_ref(), &mut self.splitter);
        Entry::Row { row: Row { line, text, key, names, is_last }, resembles_comment: commented != Commented::No }
    }

    fn commented(&mut self, offset: usize, text: &str) -> Commented {
        let by_block = self.blocks.cover(offset, text);
        // A fast path, since a list may have a million such lines.
        if text.starts_with("nodekey:") {
            return by_block;
        }
        let by_semicolon = if starts_with_semicolon(text) { self.after_semicolon(text) } else { Commented::No };
        by_block.max(mark_of(text)).max(by_semicolon)
    }

    /// Classifies a line that starts with `;`. The semicolon ends an empty first cell, rather than starting a comment, if that
    /// puts the key in the same column as in the other rows.
    fn after_semicolon(&mut self, text: &str) -> Commented {
        let table = self.header.as_ref().filter(|_| self.has_semicolon_header);
        let has_cells = without_empty_cells(text).contains(';');
        // In a semicolon-separated table, such a line may be a misaligned row, so it is only probably a comment.
        let is_tabular = table.is_some() || has_cells || self.usual_column.is_some_and(|column| column > 0);
        let comment = if is_tabular { Commented::Probably } else { Commented::Yes };
        if text.trim_start().trim_start_matches(';').starts_with(' ') && !self.is_spaced {
            return comment;
        }
        if !has_key(text) {
            return if table.is_some() || has_cells { Commented::No } else { Commented::Yes };
        }
        let column = column_between_semicolons(text);
        if let Some(key) = table.and_then(|header| header.key) {
            let fits = column.is_some() && self.splitter.cells(text, b';').get(key).is_some_and(|cell| has_key(cell));
            return if fits { Commented::No } else { comment };
        }
        match (column, self.usual_column) {
            (Some(column), Some(usual)) if column == usual => Commented::Perhaps,
            (Some(_), None) if table.is_some() || has_cells => Commented::Perhaps,
            _ => comment,
        }
    }
}
