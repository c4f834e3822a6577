//! Recognises comments: those with `#`, and those in the styles of other languages.

use std::ops::Range;

use super::cells::{is_separator, unquoted};
use crate::network::{as_name, beside_key};

/// What spreadsheets put into a cell whose formula fails.
const FORMULA_ERRORS: [&str; 7] = ["#N/A", "#REF!", "#VALUE!", "#NAME?", "#NUM!", "#DIV/0!", "#ERROR!"];
const MARKS: [&str; 7] = ["//", "\\\\ ", "＃", "~~", ":: ", "' ", "rem "];
/// Alone in a cell, these are a value.
const SIGNS: [&str; 3] = ["--", "%", "!"];
const BLOCKS: [(&str, &str); 5] = [("/*", "*/"), ("<!--", "-->"), ("<#", "#>"), ("(*", "*)"), ("{#", "#}")];

fn is_padding(c: char) -> bool {
    c.is_whitespace() || matches!(c, '"' | '\u{feff}' | '\u{200b}')
}

pub(super) fn without_empty_cells(line: &str) -> &str {
    line.trim_start_matches(|c: char| c.is_whitespace() || matches!(c, ',' | ';' | '"' | '\u{feff}'))
}

pub(super) fn starts_with_hash(line: &str) -> bool {
    let text = without_empty_cells(line);
    text.starts_with('#') && !FORMULA_ERRORS.iter().any(|error| text.starts_with(error))
}

/// Whether `text` starts a line comment, other than by `#` or `;`.
pub(super) fn starts_with_mark(text: &str) -> bool {
    let text = text.trim_start_matches(is_padding);
    if SIGNS.iter().any(|sign| text.starts_with(sign)) {
        let rest = text.trim_start_matches(['-', '%', '!', '"', ' ']);
        return !rest.starts_with(is_separator);
    }
    MARKS.iter().any(|mark| text.get(..mark.len()).is_some_and(|start| start.eq_ignore_ascii_case(mark)))
}

/// Whether such a comment starts the line, or precedes the key in its cell.
pub(super) fn is_marked(line: &str) -> bool {
    let [before, _] = beside_key(line);
    let cell = before.rsplit(is_separator).next().unwrap_or_default();
    starts_with_mark(line) || starts_with_mark(cell) || cell.contains(" //")
}

/// This is either a comment or an empty first cell.
pub(super) fn starts_with_semicolon(line: &str) -> bool {
    line.trim_start_matches(|c| is_padding(c) && c != '"').starts_with(';')
}

/// The column of the key, if it is alone between semicolons.
pub(super) fn column_between_semicolons(line: &str) -> Option<usize> {
    let [before, after] = beside_key(line);
    let beside = [before.rsplit(';').next()?, after.split([';', '#']).next()?];
    if beside.into_iter().any(|text| as_name(text).is_some()) {
        return None;
    }
    Some(unquoted(line).filter(|(at, byte)| *at < before.len() && *byte == b';').count())
}

/// The block comments of a list, in order.
pub(super) struct Blocks(Vec<Range<usize>>);

impl Blocks {
    /// A block without an end counts only at the start of a line, where it cannot be part of a name.
    pub(super) fn of(text: &str) -> Self {
        // The search for one character is much faster.
        let used = BLOCKS.into_iter().filter(|(open, _)| text.contains(&open[..1]) && text.contains(open));
        let used: Vec<_> = used.map(|(open, close)| (open, close, text.rfind(close))).collect();
        let mut blocks: Vec<Range<usize>> = Vec::new();
        if used.is_empty() {
            return Self(blocks);
        }
        let (mut starts_line, mut starts_word, mut is_line_comment) = (true, true, false);
        for (at, c) in text.char_indices() {
            if blocks.last().is_some_and(|block| at < block.end) {
                continue;
            }
            if matches!(c, '\n' | '\r') {
                (starts_line, is_line_comment) = (true, false);
            }
            if is_padding(c) {
                starts_word = true;
                continue;
            }
            let rest = &text[at..];
            is_line_comment |= c == '#' || (starts_line && (c == ';' || starts_with_mark(rest)));
            if starts_word
                && !is_line_comment
                && let Some((open, close, last_close)) = used.iter().find(|(open, ..)| rest.starts_with(open))
            {
                let inside = at + open.len();
                match last_close.filter(|last| *last >= inside).and_then(|_| text[inside..].find(close)) {
                    Some(len) => blocks.push(at..inside + len + close.len()),
                    None if starts_line => blocks.push(at..text.len()),
                    None => {}
                }
            }
            (starts_line, starts_word) = (false, is_separator(c));
        }
        Self(blocks)
    }

    /// Whether a block holds the key of the line at `offset`, or else the line's first word.
    pub(super) fn cover(&self, offset: usize, line: &str) -> bool {
        if self.0.is_empty() {
            return false;
        }
        let indent = line.len() - line.trim_start_matches(is_padding).len();
        let at = offset + beside_key(line)[0].len().max(indent);
        self.0.get(self.0.partition_point(|block| block.end <= at)).is_some_and(|block| block.contains(&at))
    }
}
