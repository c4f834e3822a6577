//! Recognises comments in a key list, and lines that only resemble one.
//!
//! The comment styles are `#`, `//`, `;`, `/* */` and `<!-- -->`. Release 0.4.0 accepted more styles, and release 0.3.0 only `#`.
//! A key after one of those extra marks is therefore ambiguous: it is reported, and is admitted only if the mark could be part of
//! a machine's name.

use std::ops::Range;

use super::cells::{is_separator, unquoted};
use crate::network::{as_name, beside_key};

/// What spreadsheets put into a cell whose formula fails.
const FORMULA_ERRORS: [&str; 7] = ["#N/A", "#REF!", "#VALUE!", "#NAME?", "#NUM!", "#DIV/0!", "#ERROR!"];
const BLOCKS: [(&str, &str); 2] = [("/*", "*/"), ("<!--", "-->")];
const DOUBTFUL_BLOCKS: [(&str, &str); 3] = [("<#", "#>"), ("(*", "*)"), ("{#", "#}")];
const DOUBTFUL_MARKS: [&str; 6] = ["\\\\ ", "＃", "~~", ":: ", "' ", "REM "];
/// Characters that may start a comment, unless they are alone in a cell, where they are an ordinary value.
const DOUBTFUL_SIGNS: [&str; 3] = ["--", "%", "!"];
/// The prefix that a stored list gives to a line that may be a comment. Every release ignores the line's key because of the `#`,
/// and this release still reports it.
pub(super) const STORED_DOUBT: &str = "#? ";
/// Maximum length of a footnote mark such as `(***)`.
const FOOTNOTE_LEN_MAX: usize = 6;

/// Whether a line is commented out, other than by `#`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Commented {
    No,
    /// The line only resembles a comment. Its key counts, and the line is reported.
    Perhaps,
    /// The line is probably a comment. Its key is not admitted, and the line is reported.
    Probably,
    Yes,
}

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

/// Classifies the comment mark, if any, at the start of `text`. `text` must end before any key.
fn leading_mark(text: &str) -> Commented {
    let text = text.trim_start_matches(is_padding);
    let has_sign = DOUBTFUL_SIGNS.iter().any(|sign| text.starts_with(sign))
        && !text.trim_start_matches(['-', '%', '!', '"', ' ']).starts_with(is_separator);
    if text.starts_with("//") {
        Commented::Yes
    } else if text.starts_with('!') && text.trim_start_matches('!').starts_with(char::is_alphanumeric) {
        Commented::Perhaps
    } else if has_sign || DOUBTFUL_MARKS.iter().any(|mark| text.starts_with(mark)) {
        Commented::Probably
    } else if text.get(.."rem ".len()).is_some_and(|start| start.eq_ignore_ascii_case("rem ")) {
        Commented::Perhaps
    } else {
        Commented::No
    }
}

/// Whether `text` may start a line comment, other than by `#` or `;`.
pub(super) fn starts_with_mark(text: &str) -> bool {
    leading_mark(text) != Commented::No
}

/// Classifies a line by the comment marks at its start and at the start of the key's cell.
pub(super) fn mark_of(line: &str) -> Commented {
    let [before, _] = beside_key(line);
    let cell = before.rsplit(is_separator).next().unwrap_or_default();
    if cell.contains(" //") {
        return Commented::Yes;
    }
    leading_mark(if before.is_empty() { line } else { before }).max(leading_mark(cell))
}

/// Whether the line starts with `;`, which is either a comment mark or the end of an empty first cell.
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

/// The length of a footnote mark such as `(*)` at the start of `text`, where `close` would end a block.
fn footnote_len(text: &str, close: &str) -> Option<usize> {
    let mut word = text.bytes().take(FOOTNOTE_LEN_MAX).take_while(u8::is_ascii_graphic);
    word.position(|byte| close.as_bytes().last() == Some(&byte)).map(|end| end + 1)
}

/// The length of a remark in parentheses such as `(* on loan)` at the start of `text`, which ends on its line without `*)`.
fn legend_len(text: &str) -> Option<usize> {
    let inside = text.strip_prefix("(*")?;
    let end = inside.find(['(', ')', '\r', '\n'])?;
    (inside[end..].starts_with(')') && !inside[..end].ends_with('*')).then_some("(*".len() + end + 1)
}

/// The block comments of a key list. Both vectors are sorted by position.
#[derive(Default)]
pub(super) struct Blocks {
    blocks: Vec<(Range<usize>, Commented)>,
    /// Ranges that would be block comments if they opened at the start of a line.
    unopened: Vec<Range<usize>>,
}

impl Blocks {
    /// Finds the block comments in `text`. Only a block that opens at the start of a line extends to further lines.
    pub(super) fn of(text: &str) -> Self {
        // Search for the mark's first character before the whole mark, because that is much faster.
        let used = BLOCKS.into_iter().chain(DOUBTFUL_BLOCKS).filter(|(open, _)| text.contains(&open[..1]) && text.contains(open));
        let used: Vec<_> = used.map(|(open, close)| (open, close, text.rfind(close))).collect();
        let mut found = Self::default();
        if used.is_empty() {
            return found;
        }
        let (mut starts_line, mut starts_word, mut is_line_comment) = (true, true, false);
        for (at, c) in text.char_indices() {
            if found.blocks.last().is_some_and(|(block, _)| at < block.end) {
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
                && (starts_line || found.unopened.last().is_none_or(|span| at >= span.end))
                && let Some(style) = used.iter().find(|(open, ..)| rest.starts_with(open))
            {
                found.add(text, at, *style, starts_line);
            }
            (starts_line, starts_word) = (false, is_separator(c));
        }
        found
    }

    /// Records the block that starts with the mark `open` at offset `at`. `last_close` is the offset of the last `close` in
    /// `text`.
    fn add(&mut self, text: &str, at: usize, (open, close, last_close): (&str, &str, Option<usize>), starts_line: bool) {
        let is_doubtful = DOUBTFUL_BLOCKS.contains(&(open, close));
        if is_doubtful && let Some(len) = footnote_len(&text[at..], close) {
            // A footnote mark hides no key, but a line that starts with one explains the footnote, and so is a comment.
            self.blocks.push((at..at + len, Commented::Probably));
            return;
        }
        let inside = at + open.len();
        // A remark such as `(* on loan)` is not a block. It does open one if a `*)` follows later, unless that `*)` is the end of
        // a footnote mark.
        let ends_footnote =
            |last: usize| text.as_bytes()[..last].iter().rev().take(FOOTNOTE_LEN_MAX).find(|byte| **byte != b'*') == Some(&b'(');
        if let Some(len) = legend_len(&text[at..])
            && last_close.is_none_or(|last| last < inside || ends_footnote(last))
        {
            self.blocks.push((at..at + len, Commented::Probably));
            return;
        }
        let len = last_close.filter(|last| *last >= inside).and_then(|_| text[inside..].find(close));
        match (len.map(|len| inside + len + close.len()), starts_line) {
            (Some(end), true) if !is_doubtful => self.blocks.push((at..end, Commented::Yes)),
            (end, true) => self.blocks.push((at..end.unwrap_or(text.len()), Commented::Probably)),
            (Some(end), false) => {
                let line_end = text[at..end].find(['\r', '\n']).map_or(end, |len| at + len);
                self.blocks.push((at..line_end, Commented::Probably));
                self.unopened.push(line_end..end);
            }
            (None, false) => {}
        }
    }

    /// Whether a block holds the key of the line at `offset`, or else the line's first word.
    pub(super) fn cover(&self, offset: usize, line: &str) -> Commented {
        if self.blocks.is_empty() {
            return Commented::No;
        }
        let indent = line.len() - line.trim_start_matches(is_padding).len();
        let at = offset + beside_key(line)[0].len().max(indent);
        let block = self.blocks.get(self.blocks.partition_point(|(block, _)| block.end <= at));
        let unopened = self.unopened.get(self.unopened.partition_point(|span| span.end <= at));
        match block {
            Some((block, commented)) if block.contains(&at) => *commented,
            _ if unopened.is_some_and(|span| span.contains(&at)) => Commented::Perhaps,
            _ => Commented::No,
        }
    }
}
