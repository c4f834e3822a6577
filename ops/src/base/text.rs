//! Reads text files that people have edited, in whichever encoding their editor saved them.

use std::io::{self};
use std::path::Path;

use anyhow::Context;
use causeway_proto::text::{abridged, decode, lookalike_hint, pem};
use causeway_secret_file::input;
use rustls_pki_types::pem::PemObject;
use serde::de::DeserializeOwned;
use toml_parser::Source;
use toml_parser::lexer::TokenKind;

/// The size limit for a file that may contain a fleet policy, such as a backup or an installer's input.
pub(crate) const WITH_POLICY_LEN_MAX: usize = 64 << 20;

const HEAD_TOKENS_MAX: usize = 50_000;
/// The token count at which `toml_head` stops reading a statement. It exceeds what the parser accepts in one statement, not
/// counting tokens inside the brackets of the value.
const STATEMENT_TOKENS_MAX: usize = 1_000;

/// Reads a text file of at most 1 MiB.
///
/// # Errors
/// An I/O error, or advice on how to save the file in a supported encoding. The error does not name the file.
pub(crate) fn read(file: &Path) -> io::Result<String> {
    read_at_most(file, input::SMALL)
}

pub(crate) fn read_at_most(file: &Path, limit: usize) -> io::Result<String> {
    text_of(&input::read(file, limit)?)
}

/// As [`read_at_most`], with `-` for standard input.
pub(crate) fn read_file_or_stdin(file: &Path, limit: usize) -> io::Result<String> {
    if file == "-" { read_stdin(limit) } else { read_at_most(file, limit) }
}

/// Reads standard input, and refuses more than `length_max` bytes.
///
/// # Errors
/// As [`read`].
pub(crate) fn read_stdin(length_max: usize) -> io::Result<String> {
    text_of(&input::read_stream(io::stdin(), length_max)?)
}

fn text_of(bytes: &[u8]) -> io::Result<String> {
    decode(bytes).map(|text| text.into_owned()).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// The first statements of `text`, which are valid TOML if all of `text` is.
///
/// The parser allocates over 15 times the size of its input before it reports an error. Parsing this prefix first makes a large
/// file of another kind fail early.
pub(crate) fn toml_head(text: &str) -> &str {
    let (mut end, mut tokens, mut is_key) = (0, 0, false);
    // How many brackets are open, after the `=` of a statement.
    let mut depth: Option<usize> = None;
    for token in Source::new(text).lex().take(HEAD_TOKENS_MAX) {
        match (token.kind(), &mut depth) {
            (TokenKind::Whitespace, _) => {}
            (TokenKind::Newline | TokenKind::Eof, None | Some(0)) => (end, tokens, depth) = (token.span().end(), 0, None),
            (TokenKind::LeftSquareBracket | TokenKind::LeftCurlyBracket, Some(depth)) => *depth += 1,
            (TokenKind::RightSquareBracket | TokenKind::RightCurlyBracket, Some(depth)) => *depth = depth.saturating_sub(1),
            (_, Some(1..)) => {}
            (TokenKind::Equals, None) if is_key => depth = Some(0),
            (kind, _) => {
                is_key = (is_key || tokens == 0) && !matches!(kind, TokenKind::LeftSquareBracket | TokenKind::LeftCurlyBracket);
                tokens += 1;
                if tokens > STATEMENT_TOKENS_MAX {
                    return &text[..token.span().end()];
                }
            }
        }
    }
    &text[..end]
}

/// Parses TOML. If the cause of an error is a character that only looks like a quote or a space, the message says so.
pub(crate) fn parse_toml<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    toml_head(text).parse::<toml::Table>().and_then(|_| toml::from_str(text)).map_err(|error| {
        let hint = error.span().and_then(|span| lookalike_hint(text, span.start));
        [abridged(error.to_string().trim_end())].into_iter().chain(hint).collect::<Vec<_>>().join("\n")
    })
}

/// Reads all items of one kind from a PEM file. `what` describes that kind in errors.
///
/// # Errors
/// If the file cannot be read or has no such item. The error names the file and `what`.
pub(crate) fn read_pem<T: PemObject>(file: &Path, what: &str) -> anyhow::Result<Vec<T>> {
    let bytes = input::read(file, WITH_POLICY_LEN_MAX).map(pem).with_context(|| file.display().to_string())?;
    let found: Result<Vec<T>, _> = T::pem_slice_iter(&bytes).collect();
    let found = found.with_context(|| format!("{}: expected {what} in PEM format", file.display()))?;
    anyhow::ensure!(!found.is_empty(), "{}: expected {what} in PEM format", file.display());
    Ok(found)
}

#[cfg(test)]
mod tests {
    use rustls_pki_types::CertificateDer;

    use super::*;

    #[test]
    fn a_large_file_of_another_kind_fails_on_its_head() {
        for (start, repeated) in [
            ("[", "{\"a\":1},"),
            ("[\n", "1,\n"),
            ("{", "\"a\":1,"),
            ("[main]\n", "started a=1\n"),
            ("[main] a=[", "1 "),
            ("", "a=1 "),
        ] {
            let text = start.to_owned() + &repeated.repeat(200_000);
            let head = toml_head(&text);
            assert!(head.len() < text.len() / 4 && head.parse::<toml::Table>().is_err(), "{start}{repeated}");
        }
    }

    #[test]
    fn the_head_of_valid_toml_is_valid() {
        for (start, repeated, end) in
            [("a = [\n", "[1], # ]\n", "]"), ("a = \"\"\"", "[\n", "\"\"\""), ("", "[[a]]\r\nb.c = { d = [\n1.5] }\n", "")]
        {
            let text = format!("{start}{}{end}", repeated.repeat(20_000));
            assert!(toml_head(&text).parse::<toml::Table>().is_ok(), "{start}{repeated}");
        }
    }

    #[test]
    fn files_are_read_as_they_were_saved_or_named_with_what_is_wanted() {
        let dir = tempfile::tempdir().expect("a directory");
        let save = |bytes: &[u8]| {
            let file = dir.path().join("file");
            std::fs::write(&file, bytes).expect("written");
            file
        };
        assert_eq!(read(&save(b"\xef\xbb\xbfa\r\n")).expect("text"), "a\r\n");
        assert_eq!(read(&save(b"\xff\xfea\0")).expect("text"), "a");
        let error = read(&save(b"K\xf6ln")).expect_err("a code page").to_string();
        assert!(error.contains("line 1") && error.contains("save the file as UTF-8"), "{error}");

        let error = parse_toml::<toml::Table>("a = 1\nb =\u{a0}2\n").expect_err("a no-break space");
        assert!(error.contains("line 2 contains a non-ASCII space (U+00A0)"), "{error}");

        let (_, made) = crate::base::ca::Authority::new("test", 1).expect("a CA");
        let wide: Vec<u8> = format!("\u{feff}{}", made.certificate_pem).encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(read_pem::<CertificateDer<'_>>(&save(&wide), "a certificate").expect("PEM").len(), 1);
        for wrong in [&b"junk"[..], b"", b"-----BEGIN CERTIFICATE-----\n"] {
            let error = format!("{:#}", read_pem::<CertificateDer<'_>>(&save(wrong), "a certificate").expect_err("no PEM"));
            assert!(error.contains("file: expected a certificate in PEM format"), "{error}");
        }
    }
}
