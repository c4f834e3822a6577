//! Decoding of user-written text files, which may be UTF-16 or have a byte-order mark, and formatting of errors for display. All
//! user-written input is read through this module.

use std::borrow::Cow;
use std::error::Error;

/// The bytes are not text. The message suggests a remedy but never shows the bytes, which may be a secret in the wrong file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotText {
    /// Invalid UTF-8, usually a legacy code page.
    #[error("line {line} is not UTF-8: save the file as UTF-8")]
    OtherEncoding {
        /// The first such line, from 1.
        line: usize,
    },
    /// Marked as UTF-16, but does not decode.
    #[error("invalid UTF-16: save the file as UTF-8")]
    BrokenUtf16,
    /// Binary data, or UTF-16 without a byte-order mark.
    #[error("not a text file, or UTF-16 without a byte-order mark: save the file as UTF-8")]
    Binary,
}

/// Decodes UTF-8, or UTF-16 with a byte-order mark, and strips the mark. Line endings are preserved.
///
/// # Errors
/// [`NotText`].
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    match encoding_rs::UTF_8.decode(bytes) {
        (text, ..) if text.contains('\0') => Err(NotText::Binary),
        (text, _, false) => Ok(text),
        (_, encoding, true) if encoding != encoding_rs::UTF_8 => Err(NotText::BrokenUtf16),
        (text, ..) => {
            let before = text.split(char::REPLACEMENT_CHARACTER).next().unwrap_or_default();
            Err(NotText::OtherEncoding { line: 1 + before.matches('\n').count() })
        }
    }
}

/// Decodes a PEM file for parsers that support only ASCII. Input that is not valid text is returned unchanged: comments around
/// PEM blocks may use any code page, and the parser reports what is missing.
#[must_use]
pub fn pem(bytes: Vec<u8>) -> Vec<u8> {
    match decode(&bytes) {
        Ok(Cow::Owned(text)) => text.into_bytes(),
        Ok(Cow::Borrowed(text)) if text.len() < bytes.len() => text.as_bytes().to_vec(),
        Ok(Cow::Borrowed(_)) | Err(_) => bytes,
    }
}

/// Makes untrusted text safe for a terminal by escaping control and bidirectional formatting characters. Newlines and tabs are
/// preserved.
#[must_use]
pub fn printable(text: &str) -> Cow<'_, str> {
    if !text.contains(is_unprintable) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(text.len());
    for c in text.chars() {
        if is_unprintable(c) { shown.extend(c.escape_default()) } else { shown.push(c) }
    }
    Cow::Owned(shown)
}

/// As [`printable`], for text within a message or a table cell, where it must not start a line of its own either.
#[doc(hidden)]
#[must_use]
pub fn one_line(text: &str) -> String {
    printable(text).replace('\n', "\\n").replace('\t', "\\t")
}

/// Whether [`printable`] escapes the character.
#[doc(hidden)]
#[must_use]
pub fn is_unprintable(c: char) -> bool {
    c.is_control() && !matches!(c, '\n' | '\t') || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes the characters in `json` that a terminal or a YAML parser would act on. They can occur only inside strings, so the
/// value is unchanged.
#[doc(hidden)]
#[must_use]
pub fn printable_json(json: String) -> String {
    let acts = |c| is_unprintable(c) || matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}');
    if !json.contains(acts) {
        return json;
    }
    json.chars().map(|c| if acts(c) { format!("\\u{:04x}", u32::from(c)) } else { c.to_string() }).collect()
}

/// Shortens each very long line of a message that quotes its input.
#[doc(hidden)]
#[must_use]
pub fn abridged(message: &str) -> String {
    const KEPT: usize = 500;
    let abridge = |line: &str| match (line.floor_char_boundary(KEPT), line.floor_char_boundary(line.len().saturating_sub(KEPT))) {
        (head, tail) if head < tail => format!("{}[{} more bytes]{}", &line[..head], tail - head, &line[tail..]),
        _ => line.to_owned(),
    };
    message.split_inclusive('\n').map(abridge).collect()
}

/// Names a character that only looks like a quote or a space, in the line around the byte `offset` of a parse error.
#[doc(hidden)]
#[must_use]
pub fn lookalike_hint(text: &str, offset: usize) -> Option<String> {
    let before = text.get(..offset)?;
    let line = text[before.rfind('\n').map_or(0, |end| end + 1)..].lines().next()?;
    lookalike_in(before.matches('\n').count() + 1, line)
}

/// As [`lookalike_hint`], for the line of that number.
pub(crate) fn lookalike_in(number: usize, line: &str) -> Option<String> {
    let (found, kind, wanted) = line.chars().find_map(|c| match c {
        '\u{2018}'..='\u{201f}' | '\u{ab}' | '\u{bb}' => Some((c, "quote", "\" or '")),
        c if !c.is_ascii() && (c.is_whitespace() || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}')) => {
            Some((c, "space", "a plain space"))
        }
        _ => None,
    })?;
    Some(format!("line {number} contains a non-ASCII {kind} (U+{:04X}): replace it with {wanted}", u32::from(found)))
}

/// Formats an error with its chain of sources. Each appears once, although many error messages already end with their source.
#[must_use]
pub fn with_causes(error: &(dyn Error + 'static)) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |&cause| cause.source()) {
        let cause = cause.to_string();
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[derive(Debug, thiserror::Error)]
    enum Nested {
        #[error("disk full")]
        Inner,
        #[error("log: {0}")]
        Repeats(#[source] Box<Self>),
        #[error("start")]
        Silent(#[source] Box<Self>),
    }

    #[test]
    fn each_cause_of_an_error_is_said_once() {
        let error = Nested::Silent(Box::new(Nested::Repeats(Box::new(Nested::Inner))));
        assert_eq!(with_causes(&error), "start: log: disk full");
    }

    #[test]
    fn what_is_no_text_is_named_with_its_cause() {
        let cases: [(&[u8], NotText); 6] = [
            (b"# team\r\n# caf\xe9\n", NotText::OtherEncoding { line: 2 }),
            (b"\xff\xfea\0b", NotText::BrokenUtf16),
            (b"\xff\xfe\0\0a\0\0\0", NotText::Binary),
            (b"\x7fELF\x02\x01\x01\0\0", NotText::Binary),
            (b"\0\0", NotText::Binary),
            (b"a\0b\0", NotText::Binary),
        ];
        for (bytes, error) in cases {
            assert_eq!(decode(bytes), Err(error), "{bytes:x?}");
        }
        assert_eq!(decode(b""), Ok("".into()));
    }

    #[test]
    fn pem_is_read_however_it_was_saved() {
        let text = "-----BEGIN CERTIFICATE-----\r\n";
        let wide: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        for saved in [text.as_bytes().to_vec(), format!("\u{feff}{text}").into_bytes(), wide] {
            assert_eq!(pem(saved), text.as_bytes());
        }
        assert_eq!(pem(b"subject=K\xf6ln\n".to_vec()), b"subject=K\xf6ln\n", "the comment does no harm");
    }

    #[test]
    fn nothing_that_was_typed_steers_a_terminal() {
        assert_eq!(printable("line 1\n\tKöln: “a”"), "line 1\n\tKöln: “a”");
        assert_eq!(printable("\u{1b}[31mred\r\u{9b}2J\u{202e}x"), "\\u{1b}[31mred\\r\\u{9b}2J\\u{202e}x");
    }

    proptest! {
        #[test]
        fn text_reads_the_same_however_it_was_saved(text in "[ -~][ -~\r\n\u{e9}\u{1f511}]{0,40}") {
            let marked = format!("\u{feff}{text}");
            let wide = |text: &str, bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
            let saved = [
                text.as_bytes().to_vec(),
                marked.as_bytes().to_vec(),
                wide(&marked, u16::to_le_bytes),
                wide(&marked, u16::to_be_bytes),
            ];
            for bytes in saved {
                let read = decode(&bytes).map(Cow::into_owned);
                prop_assert_eq!(read.as_deref(), Ok(text.as_str()), "{:x?}", bytes);
            }
        }

        #[test]
        fn any_bytes_end_as_text_or_as_an_error(bytes: Vec<u8>) {
            if let Ok(text) = decode(&bytes) {
                prop_assert!(!text.contains('\0'));
            }
        }
    }
}
