//! Sorts the lines of a key list into titles, comments and rows.

use std::borrow::Cow;
use std::ops::Range;

use super::cells::{Splitter, continuation_len, has_key, is_separator, unquoted};
use super::comments::{
    Commented, blocks, has_unknown_mark, hides_second_key, mark_of, starts_with_hash, without_empty_cells, without_padding,
};
use super::header::Header;
use super::row::{has_name, read_row};
use super::{Entry, Kind, Purpose, Row, STORED_DOUBT, UNREADABLE};
use crate::key::{KEY_LEN, NodePublic, TypedKeyError};
use crate::network::{beside_key, hex_run};

/// Maximum number and length of the title rows above the first key.
const HEAD_ROWS_MAX: usize = 32;
const HEAD_ROW_LEN_MAX: usize = 1 << 20;

/// A line that is not blank, with those that continue its quoted cells.
struct Record<'a> {
    line: usize,
    span: Range<usize>,
    text: Cow<'a, str>,
    mark: Commented,
    is_last: bool,
}

fn records(text: &str) -> impl Iterator<Item = Record<'_>> + Clone {
    let (lines, mut block) =
        (text.split('\n').flat_map(|line| line.strip_suffix('\r').unwrap_or(line).split('\r')), blocks(text));
    let mut lines = (1..).zip(lines).map(move |(number, line)| (number, line, block(line))).peekable();
    let offset = |line: &str| line.as_ptr().addr() - text.as_ptr().addr();
    std::iter::from_fn(move || {
        let (line, first, mut block) = lines.find(|(_, line, _)| !is_blank(line))?;
        let (mut text, mut last) = (Cow::from(first), first);
        if first.contains('"') && !starts_with_hash(first) {
            let is_comment = mark_of(first) != Commented::No || first.starts_with("; ");
            for _ in 0..continuation_len(first, is_comment, lines.clone().map(|(_, line, _)| line)) {
                let (_, next, covered) = lines.next()?;
                block = if has_key(next) && !has_key(&text) { covered } else { block };
                (text, last) = (format!("{text} {next}").into(), next);
            }
        }
        // A fast path, since a list may have a million such lines.
        let mark = if text.starts_with("nodekey:") { block } else { block.max(mark_of(&text)) };
        Some(Record { line, span: offset(first)..offset(last) + last.len(), text, mark, is_last: lines.peek().is_none() })
    })
}

/// Whether a line is empty, a row of empty cells, or Excel's `sep=;`.
fn is_blank(line: &str) -> bool {
    let rest = without_empty_cells(line);
    rest.is_empty() || (rest.starts_with("sep=") && rest.len() <= "sep=;\"".len())
}

/// Whether `text` contains a key or a fragment of one, or is an `app:` entry.
pub(super) fn is_entry(text: &str) -> bool {
    text.contains("key:")
        || text == "nodekey"
        || hex_run(text, KEY_LEN / 2).is_some()
        || without_empty_cells(text).starts_with("app:")
}

/// The records above the first key that may be titles or the header. A `#` alone in the first cell may be a column's title.
fn head_of<'a>(records: impl Iterator<Item = Record<'a>>, has_entries: bool) -> Vec<Record<'a>> {
    let is_numbered = |text: &str| {
        without_padding(text).strip_prefix('#').is_some_and(|rest| rest.trim_start_matches([' ', '"']).starts_with(is_separator))
    };
    let (mut head, mut is_first) = (Vec::new(), true);
    for record in records {
        let text = &*record.text;
        if starts_with_hash(text) {
            head.extend((has_entries && is_numbered(text) && !is_entry(text)).then_some(record));
        } else if is_entry(text) || head.len() >= HEAD_ROWS_MAX || text.len() > HEAD_ROW_LEN_MAX {
            break;
        } else if std::mem::take(&mut is_first) || (record.mark == Commented::No && !text.starts_with("; ")) {
            // The first row may be the header even behind a comment mark.
            head.push(record);
        }
    }
    head.truncate(HEAD_ROWS_MAX);
    head
}

fn starts_with_semicolon(line: &str) -> bool {
    line.trim_start_matches(|c: char| c.is_whitespace() || matches!(c, '\u{feff}' | '\u{200b}')).starts_with(';')
}

/// The column of the key, if it is alone between semicolons.
fn column_between_semicolons(line: &str) -> Option<usize> {
    let [before, after] = beside_key(line);
    let is_alone = !has_name(before.rsplit(';').next()?) && !has_name(after.split([';', '#']).next()?);
    is_alone.then(|| unquoted(line).filter(|(at, byte)| *at < before.len() && *byte == b';').count())
}

/// Returns a function that classifies a line which starts with `;`. The semicolon ends an empty first cell, rather than starting
/// a comment, if the key is in the column of the `header`, or else in that of the `sample` row.
fn semicolons(header: Option<(&Header, &str)>, sample: Option<&str>) -> impl Fn(&str) -> Commented + use<> {
    let usual = sample.map(|row| column_between_semicolons(row).unwrap_or(0));
    let is_comment = |row: &str| row.starts_with("; ") || (starts_with_semicolon(row) && usual == Some(0));
    let table = header.filter(|(header, row)| header.separator == b';' && !is_comment(row));
    let is_spaced = table.map(|(_, row)| row).into_iter().chain(sample).any(|row| row.contains("; "));
    let table = table.map(|(header, _)| header.key);
    move |text| {
        let has_cells = table.is_some() || without_empty_cells(text).contains(';');
        match (column_between_semicolons(text), table.flatten()) {
            _ if !is_spaced && text.trim_start().trim_start_matches(';').starts_with(' ') => Commented::Yes,
            _ if !has_key(text) => {
                if has_cells {
                    Commented::No
                } else {
                    Commented::Yes
                }
            }
            (column, Some(key)) if column == Some(key) => Commented::No,
            (Some(column), None) if usual.map_or(has_cells, |usual| usual == column) => Commented::Perhaps,
            _ => Commented::Yes,
        }
    }
}

/// The keys in a line, whatever punctuation touches them.
fn keys_in(text: &str) -> Vec<NodePublic> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != ':');
    words.filter_map(|word| NodePublic::from_typed(word.trim_matches(':')).ok()).collect()
}

/// The entries of a list.
pub fn entries(text: &str, purpose: Purpose) -> impl Iterator<Item = Entry<'_>> {
    let (mut splitter, records) = (Splitter::new(), records(text));
    let has_entries = records.clone().any(|record| is_entry(&record.text));
    let head = head_of(records.clone(), has_entries);
    let is_plain = |text: &str| has_key(text) && !starts_with_hash(text) && !starts_with_semicolon(text);
    let sample = records.clone().find(|record| record.mark < Commented::Yes && is_plain(&record.text)).map(|record| record.text);
    // One word, such as `Keys`, is a title if the keys are in another column.
    let header = Header::find(head.iter().map(|record| &*record.text), &mut splitter).filter(|header| {
        head[header.row].text.split(is_separator).filter(|cell| !is_blank(cell)).count() != 1
            || sample.as_ref().is_none_or(|sample| read_row(sample, Some(header), &mut splitter).0.is_ok())
    });
    let has_titles = has_entries || matches!(&head[..], [only] if only.text.contains(UNREADABLE));
    let head_len = header.as_ref().map_or(if has_titles { head.len() } else { 0 }, |header| header.head_len);
    let head_end = head[..head_len].last().map_or(0, |record| record.line);
    let header_line = header.as_ref().map(|header| head[header.row].line);
    let after_semicolon = semicolons(header.as_ref().map(|header| (header, &*head[header.row].text)), sample.as_deref());

    records.flat_map(move |Record { line, span, text, mark, is_last }| {
        let is_unreadable = text.contains(UNREADABLE);
        let entry = |kind, row| Entry { kind, line, span: span.clone(), is_unreadable, has_unknown_mark: false, row };
        let mark = if starts_with_semicolon(&text) { mark.max(after_semicolon(&text)) } else { mark };
        let skipped = match purpose {
            _ if header_line == Some(line) => Some(Kind::Header),
            Purpose::Allow if text.starts_with(STORED_DOUBT) && has_key(&text) => Some(Kind::Doubtful),
            _ if starts_with_hash(&text) => Some(if has_key(&text) { Kind::CommentedKey } else { Kind::Comment }),
            _ if mark != Commented::No && !is_entry(&text) => Some(Kind::Comment),
            _ if line <= head_end => Some(Kind::Title),
            _ if is_unreadable && has_entries && !is_entry(&text) => Some(Kind::Comment),
            _ => None,
        };
        if let Some(kind) = skipped {
            return vec![entry(kind, None)];
        }
        let (key, names) = read_row(&text, header.as_ref(), &mut splitter);
        let names = names.map(|name| if name.contains(UNREADABLE) { String::new() } else { name });
        let row = Row { line, text, key, names, is_last };
        // Any punctuation at the start of a line is a comment mark if it makes the line's key invalid.
        let is_odd = key == Err(TypedKeyError::NoKey) && !without_padding(&row.text).starts_with(char::is_alphanumeric);
        let is_marked = || is_odd || mark != Commented::No || hides_second_key(&row.text);
        let hidden = if key.is_err() && is_marked() { keys_in(&row.text) } else { Vec::new() };
        let listed = |row| entry(Kind::StillListed, Some(row));
        match purpose {
            Purpose::Deny if row.app().is_some() => vec![entry(Kind::Row, Some(row))],
            Purpose::Deny if !hidden.is_empty() => {
                let row = |key| Row {
                    line,
                    text: format!("// {}", NodePublic::to_text(&key)).into(),
                    key: Ok(key),
                    names: Default::default(),
                    is_last,
                };
                hidden.into_iter().map(row).map(listed).collect()
            }
            Purpose::Allow if !hidden.is_empty() || (mark == Commented::Yes && has_key(&row.text)) => {
                vec![entry(Kind::Doubtful, None)]
            }
            _ if mark == Commented::Yes && key.is_err() => vec![entry(Kind::CommentedKey, None)],
            _ if key.is_ok() && has_unknown_mark(&row.text) => vec![Entry { has_unknown_mark: true, ..listed(row) }],
            _ if key.is_ok() && mark != Commented::No => vec![listed(row)],
            _ => vec![entry(Kind::Row, Some(row))],
        }
    })
}
