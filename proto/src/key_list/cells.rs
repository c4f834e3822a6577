//! Splits a row of a key list into cells.

use std::io::{Cursor, SeekFrom};

use crate::key::KEY_LEN;
use crate::network::{as_name, hex_run};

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
    pub(super) fn names(&mut self, text: &str) -> Vec<String> {
        let cells = if text.is_empty() { Vec::new() } else { self.cells(text.trim(), separator_of(text)) };
        cells.iter().map(|cell| as_name(cell).unwrap_or_default().to_owned()).collect()
    }
}
