//! Text files that people wrote, read whatever their editor saved them as.

use std::io::{self};
use std::path::Path;

use anyhow::Context;
use causeway_proto::text::{abridged, decode, lookalike_hint, pem};
use causeway_secret_file::input;
use rustls_pki_types::pem::PemObject;
use serde::de::DeserializeOwned;

/// The limit for a file that may hold a policy: a backup, or what an installer passes.
pub(crate) const WITH_POLICY_LEN_MAX: usize = 64 << 20;

/// Reads a text file of at most 1 MiB.
///
/// # Errors
/// What the system says, or how to save the file. Does not name it.
pub fn read(file: &Path) -> io::Result<String> {
    read_at_most(file, input::SMALL)
}

pub(crate) fn read_at_most(file: &Path, limit: usize) -> io::Result<String> {
    text_of(&input::read(file, limit)?)
}

/// Reads standard input, and refuses more than `length_max` bytes.
///
/// # Errors
/// As [`read`].
pub fn read_stdin(length_max: usize) -> io::Result<String> {
    text_of(&input::read_stream(io::stdin(), length_max)?)
}

fn text_of(bytes: &[u8]) -> io::Result<String> {
    decode(bytes).map(|text| text.into_owned()).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// The start of `text` up to its first statement, which is valid TOML if all of `text` is.
///
/// The parser takes 15 times the size of its input before it reports any error, so a large file of another kind must fail on this.
pub(crate) fn toml_head(text: &str) -> &str {
    let is_blank = |line: &&str| line.trim_ascii_start().chars().next().is_none_or(|first| first == '#');
    let start: usize = text.split_inclusive('\n').take_while(is_blank).map(str::len).sum();
    let line = text[start..].split_inclusive('\n').next().unwrap_or_default();
    let may_continue =
        line.split('=').skip(1).any(|value| ["[", "{", "\"\"\"", "'''"].iter().any(|open| value.trim_start().starts_with(open)));
    &text[..start
        + if line.starts_with('{') {
            1
        } else if may_continue {
            0
        } else {
            line.len()
        }]
}

/// Parses TOML. The error names a character that only looks like a quote or a space.
pub(crate) fn parse_toml<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    toml_head(text).parse::<toml::Table>().and_then(|_| toml::from_str(text)).map_err(|error| {
        let hint = error.span().and_then(|span| lookalike_hint(text, span.start));
        [abridged(error.to_string().trim_end())].into_iter().chain(hint).collect::<Vec<_>>().join("\n")
    })
}

/// Reads all that a PEM file holds of one kind; `what` says what is wanted.
///
/// # Errors
/// Naming the file and what is wanted.
pub fn read_pem<T: PemObject>(file: &Path, what: &str) -> anyhow::Result<Vec<T>> {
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

        let (_, made) = crate::ca::Authority::new("test", 1).expect("a CA");
        let wide: Vec<u8> = format!("\u{feff}{}", made.certificate_pem).encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(read_pem::<CertificateDer<'_>>(&save(&wide), "a certificate").expect("PEM").len(), 1);
        for wrong in [&b"junk"[..], b"", b"-----BEGIN CERTIFICATE-----\n"] {
            let error = format!("{:#}", read_pem::<CertificateDer<'_>>(&save(wrong), "a certificate").expect_err("no PEM"));
            assert!(error.contains("file: expected a certificate in PEM format"), "{error}");
        }
    }
}
