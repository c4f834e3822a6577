//! Recognises comments in a key list. Only `#` is a comment mark; those of other languages are known so that they admit no key.

use super::cells::{has_key, is_separator};
use crate::network::beside_key;

/// What spreadsheets put into a cell whose formula fails.
const FORMULA_ERRORS: [&str; 7] = ["#N/A", "#REF!", "#VALUE!", "#NAME?", "#NUM!", "#DIV/0!", "#ERROR!"];
const MARKS: [&str; 7] = ["//", "\\\\ ", "＃", "~~", ":: ", "' ", "REM "];
/// Marks that are ordinary values when they are alone in a cell.
const SIGNS: [&str; 3] = ["--", "%", "!"];
const BLOCKS: [(&str, &str); 5] = [("/*", "*/"), ("<!--", "-->"), ("<#", "#>"), ("(*", "*)"), ("{#", "#}")];

/// Whether a line is commented out, other than by `#`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Commented {
    No,
    /// The mark may be part of a name or a note. The key counts, and the line is reported.
    Perhaps,
    Yes,
}

pub(super) fn without_padding(text: &str) -> &str {
    text.trim_start_matches(|c: char| c.is_whitespace() || matches!(c, '"' | '\u{feff}' | '\u{200b}'))
}

pub(super) fn without_empty_cells(line: &str) -> &str {
    line.trim_start_matches(|c: char| c.is_whitespace() || matches!(c, ',' | ';' | '"' | '\u{feff}'))
}

pub(super) fn starts_with_hash(line: &str) -> bool {
    let text = without_empty_cells(line);
    text.starts_with('#') && !FORMULA_ERRORS.iter().any(|error| text.starts_with(error))
}

fn starts_with_rem(text: &str) -> bool {
    text.get(.."rem ".len()).is_some_and(|start| start.eq_ignore_ascii_case("rem "))
}

/// Classifies a line by the marks at its start and at the start of the key's cell.
pub(super) fn mark_of(line: &str) -> Commented {
    let leading = |text| {
        let text = without_padding(text);
        let is_value = text.trim_start_matches(['-', '%', '!', '"', ' ']).starts_with(is_separator);
        let is_name = text.starts_with('!') && text.trim_start_matches('!').starts_with(char::is_alphanumeric);
        if !is_name && MARKS.iter().chain(SIGNS.iter().filter(|_| !is_value)).any(|mark| text.starts_with(mark)) {
            return Commented::Yes;
        }
        if is_name || starts_with_rem(text) { Commented::Perhaps } else { Commented::No }
    };
    let [before, _] = beside_key(line);
    let cell = before.rsplit(is_separator).next().unwrap_or_default();
    if cell.contains(" //") { Commented::Yes } else { leading(if before.is_empty() { line } else { before }).max(leading(cell)) }
}

/// Whether the line, or its key's cell, starts with punctuation or a word that may be a comment mark.
pub(super) fn has_unknown_mark(line: &str) -> bool {
    const PUNCTUATION: [char; 12] = ['!', '%', '&', '\'', '*', '-', '/', ':', '?', '\\', '^', '~'];
    let is_marked = |text: &str| {
        let text = without_padding(text);
        let is_bullet = text.starts_with("- ") || text.starts_with("* ");
        let is_value = || text.trim_start_matches(PUNCTUATION).trim_start_matches(['"', ' ']).starts_with(is_separator);
        let is_quoted =
            || text.starts_with('\'') && text.split('\'').skip(2).any(|rest| !rest.starts_with(char::is_alphanumeric));
        starts_with_rem(text) || (text.starts_with(PUNCTUATION) && !is_bullet && !is_value() && !is_quoted())
    };
    let cell = || &line[beside_key(line)[0].rfind(is_separator).map_or(0, |at| at + 1)..];
    !line.starts_with("nodekey:") && (is_marked(line) || is_marked(cell()))
}

/// Whether another key follows the first behind a comment mark, as in `KEY // was KEY`.
pub(super) fn hides_second_key(line: &str) -> bool {
    let [_, after] = beside_key(line);
    let [between, _] = beside_key(after);
    let mut marks = MARKS.into_iter().chain(SIGNS).chain(BLOCKS.map(|(open, _)| open)).chain([" ;"]);
    marks.any(|mark| between.contains(mark))
}

/// Returns a function that is called with each line of `text` in turn, and says whether a block comment holds the line's key.
pub(super) fn blocks(text: &str) -> impl FnMut(&str) -> Commented + Clone {
    let used = BLOCKS.into_iter().filter(|(open, _)| text.contains(open)).map(|(open, close)| {
        let is_closed = text.match_indices(close).any(|(at, _)| !text[..at].trim_end_matches('*').ends_with('('));
        (open, close, is_closed)
    });
    let (used, mut states) = (used.collect::<Vec<_>>(), [Commented::No; BLOCKS.len()]);
    move |line| {
        let line = without_padding(line);
        let covers = used.iter().zip(&mut states).map(|(style, state)| {
            let before = std::mem::replace(state, after(line, *style, *state, Commented::Perhaps));
            match has_key(line) {
                true => after(beside_key(line)[0], *style, before, Commented::Yes),
                false if line.starts_with(style.0) => Commented::Yes,
                false => before,
            }
        });
        covers.max().unwrap_or(Commented::No)
    }
}

/// The `state` of one style of block after `text`, the start of a line. A block that opens within the line gives `within`.
fn after(text: &str, (open, close, is_closed): (&str, &str, bool), state: Commented, within: Commented) -> Commented {
    // Neither a footnote such as `(*1)` nor a remark such as `(* on loan)` opens a block.
    let is_note = |rest: &str| match rest.split_once(&close[1..]).filter(|_| !matches!(open, "/*" | "<!--")) {
        Some((note, _)) => (note.len() < 4 && !note.contains(' ')) || (open == "(*" && !is_closed),
        None => false,
    };
    let (state, text) =
        text.strip_prefix(open).filter(|rest| !is_note(rest)).map_or((state, text), |rest| (Commented::Yes, rest));
    let (state, text) = text.rsplit_once(close).map_or((state, text), |(_, rest)| (Commented::No, rest));
    let opens = text.rsplit_once(open).is_some_and(|(before, rest)| {
        is_closed && !is_note(rest) && !before.contains('#') && !before.ends_with(char::is_alphanumeric)
    });
    if opens { state.max(within) } else { state }
}
