//! Reads the key and the names in a row of a key list.

use super::cells::{Splitter, unquoted};
use super::comments::starts_with_hash;
use super::header::Header;
use crate::key::{NodePublic, TypedKeyError};
use crate::network::{as_name, beside_key, names_in_line};

type Parsed = (Result<NodePublic, TypedKeyError>, [String; 2]);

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
