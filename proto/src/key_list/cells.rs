//! Splits a row of a key list into cells, and reads its key and names.

use std::io::{Cursor, SeekFrom};

use super::comments::starts_with_hash;
use super::header::Header;
use crate::key::{KEY_LEN, NodePublic, TypedKeyError};
use crate::network::{as_name, beside_key, hex_run, names_in_line};

type Parsed = (Result<NodePublic, TypedKeyError>, [String; 2]);

/// The documented separators, and the bar, which stored lists may use.
pub(super) const SEPARATORS: [u8; 4] = *b"\t,;|";
/// The most lines that a row with quoted line breaks may span.
const ROW_LINES_MAX: usize = 20;

pub(super) fn is_separator(c: char) -> bool {
    u8::try_from(c).is_ok_and(|byte| SEPARATORS.contains(&byte))
}

pub(super) fn has_key(text: &str) -> bool {
    hex_run(text, 2 * KEY_LEN).is_some()
}

/// How many of the `following` lines continue a quoted cell of `first`. A stray quote never joins a key to another, or to a comment.
pub(super) fn continuation_len<'a>(first: &str, is_comment: bool, following: impl Iterator<Item = &'a str>) -> usize {
    let toggles = |line: &str| line.matches('"').count() % 2 == 1;
    if !toggles(first) {
        return 0;
    }
    let following: Vec<&str> = following.take(ROW_LINES_MAX).collect();
    let Some(last) = following.iter().position(|line| toggles(line)) else { return 0 };
    let has_key = |line: &str| hex_run(line, KEY_LEN).is_some();
    let keys = following[..=last].iter().filter(|line| has_key(line)).count() + usize::from(is_comment || has_key(first));
    let is_edge = |byte: Option<u8>| byte.is_none_or(|byte| SEPARATORS.contains(&byte));
    let [opening, closing] = [first, following[last]].map(|line| line.replace("\"\"", ""));
    let is_cell = opening.rsplit_once('"').is_some_and(|(before, _)| is_edge(before.bytes().last()))
        && closing.split_once('"').is_some_and(|(_, after)| is_edge(after.bytes().next()));
    if is_cell || keys <= 1 { last + 1 } else { 0 }
}

/// The positions and bytes outside double quotes.
pub(super) fn unquoted(text: &str) -> impl Iterator<Item = (usize, u8)> {
    let (is_balanced, mut is_quoted) = (text.matches('"').count().is_multiple_of(2), false);
    text.bytes().enumerate().filter(move |(_, byte)| {
        is_quoted ^= is_balanced && *byte == b'"';
        !is_quoted
    })
}

/// Guesses a row's separator: a tab if there is one between the cells, or else the first separator found, or else a comma.
pub(super) fn separator_of(text: &str) -> u8 {
    let found = unquoted(text.trim()).map(|(_, byte)| byte).filter(|byte| SEPARATORS.contains(byte));
    found.min_by_key(|byte| *byte != b'\t').unwrap_or(b',')
}

/// Splits rows into cells. It keeps a reader for each separator, because they are costly to build.
pub(super) struct Splitter([csv::Reader<Cursor<Vec<u8>>>; SEPARATORS.len()]);

impl Splitter {
    pub(super) fn new() -> Self {
        let reader = |separator| {
            csv::ReaderBuilder::new().delimiter(separator).has_headers(false).flexible(true).from_reader(Cursor::default())
        };
        Self(SEPARATORS.map(reader))
    }

    pub(super) fn cells(&mut self, row: &str, separator: u8) -> Vec<String> {
        let reader = &mut self.0[SEPARATORS.iter().position(|known| *known == separator).unwrap_or_default()];
        // People put a space before an opening quote, which CSV does not allow.
        let pieces = row.split('"').enumerate().map(|(index, piece)| match piece.trim_end_matches(' ') {
            outside if index % 2 == 0 && outside.ends_with(char::from(separator)) => outside,
            _ => piece,
        });
        *reader.get_mut().get_mut() = pieces.collect::<Vec<_>>().join("\"").into_bytes();
        let mut record = csv::StringRecord::new();
        // Text in memory cannot fail to be read.
        drop(reader.seek_raw(SeekFrom::Start(0), csv::Position::new()).and_then(|()| reader.read_record(&mut record)));
        record.iter().map(str::to_owned).collect()
    }

    /// Splits `text` into cells, and replaces each cell that cannot be a name with an empty string.
    fn names(&mut self, text: &str) -> Vec<String> {
        let cells = if text.is_empty() { Vec::new() } else { self.cells(text.trim(), separator_of(text)) };
        cells.iter().map(|cell| as_name(cell).unwrap_or_default().to_owned()).collect()
    }
}

pub(super) fn read_row(row: &str, header: Option<&Header>, splitter: &mut Splitter) -> Parsed {
    header.and_then(|header| read_cells(row, header, splitter)).unwrap_or_else(|| read_line(row, splitter))
}

pub(super) fn has_name(text: &str) -> bool {
    as_name(text).is_some_and(|name| name.contains(char::is_alphanumeric))
}

fn without_comment(text: &str) -> &str {
    text.split('#').next().unwrap_or_default()
}

fn parse_key(text: &str) -> Result<NodePublic, TypedKeyError> {
    text.trim().parse().or_else(|_| NodePublic::from_typed(text))
}

/// Parses a line without the help of a header.
fn read_line(line: &str, splitter: &mut Splitter) -> Parsed {
    // A fast path, since a list may have a million such lines.
    if let Ok(key) = line.parse() {
        return (Ok(key), Default::default());
    }
    let (entry, comment) = line.split_at(unquoted(line).find(|(_, byte)| *byte == b'#').map_or(line.len(), |(at, _)| at));
    let key = parse_key(&entry.split('"').map(without_comment).collect::<Vec<_>>().join(" "));
    let [mut before, mut after] = beside_key(entry);
    if before.matches('"').count() % 2 == 1 {
        (before, after) = (before.strip_suffix('"').unwrap_or(before), after.strip_prefix('"').unwrap_or(after));
    }
    let mut names = splitter.names(before);
    names.retain(|name| !name.is_empty());
    let following = splitter.names(after);
    // The first cell after the key is normally the empty remainder of the key's own cell, and is skipped. In `KEY , USER` it is
    // an empty machine name instead.
    let lacks_name = names.is_empty() && following.len() == 2 && after.starts_with(" ,");
    let skipped = usize::from(following.first().is_some_and(String::is_empty) && !lacks_name);
    names.extend(following.into_iter().skip(skipped));
    if names.iter().all(String::is_empty) {
        return (key, names_in_line(comment).map(str::to_owned));
    }
    let mut names = names.into_iter();
    (key, [(); 2].map(|()| names.next().unwrap_or_default()))
}

/// Parses a row by the header's columns. Returns `None` if the line does not fit them, as when it was added by hand.
fn read_cells(line: &str, header: &Header, splitter: &mut Splitter) -> Option<Parsed> {
    let cells = splitter.cells(line, header.separator);
    let column = header.key.or_else(|| cells.iter().position(|cell| parse_key(cell).is_ok()))?;
    let cell = cells.get(column).filter(|_| cells.len() > 1)?;
    let key = parse_key(without_comment(cell));
    if key.is_err() && parse_key(&cells[0]).is_ok() || beside_key(cell).into_iter().any(has_name) {
        return None;
    }
    // In a stored list, a header that starts with `#` may be a mere comment.
    if header.is_numbered && (key.is_err() || cells[..column].iter().any(|cell| starts_with_hash(cell))) {
        return None;
    }
    let name = |column: usize| as_name(cells.get(column)?.split(" # ").next()?);
    Some((key, header.names.map(|column| column.and_then(name).unwrap_or_default().to_owned())))
}
