//! The metadata sent before a file.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

use crate::text::printable;

/// Longest offer in JSON: the name of a file has at most 255 bytes, each of which may be written as six.
pub const OFFER_LEN_MAX: usize = 4096;
/// Maximum length of a local file name in bytes. It leaves room for the suffix of an incomplete file.
pub const NAME_LEN_MAX: usize = 200;

/// A file offered by the sender.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Offer {
    /// The sender's name for the file. See [`file_name`].
    pub name: String,
    /// Its length.
    pub bytes: u64,
    /// The Unix permission bits of a single file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<u32>,
    /// The modification time of a single file, in nanoseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub modified_ns: Option<i64>,
    /// The number of manifest entries that follow, unless this is a single file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub entries: Option<u64>,
    /// Whether the content is a stream of unknown length.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_stream: bool,
}

impl Offer {
    /// Creates an offer for a file called `name`.
    #[must_use]
    pub const fn new(name: String, bytes: u64) -> Self {
        Self { name, bytes, mode: None, modified_ns: None, entries: None, is_stream: false }
    }

    /// Parses an offer, ignoring unknown fields.
    #[must_use]
    pub fn from_json(json: &[u8]) -> Option<Self> {
        serde_json::from_slice(json).ok().filter(|_| json.len() <= OFFER_LEN_MAX)
    }

    /// Encodes the offer as JSON.
    #[must_use]
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }
}

/// Sanitises the sender's `name` into a local file name that has no directory part, is not hidden and is safe to print.
#[must_use]
pub fn file_name(name: &str) -> String {
    let safe =
        |c: char| if matches!(c, '/' | '\\') || matches!(printable(c.encode_utf8(&mut [0; 4])), Cow::Owned(_)) { '_' } else { c };
    let mut kept: String = name.chars().map(|c| if matches!(c, '\n' | '\t') { '_' } else { safe(c) }).collect();
    kept.truncate(kept.floor_char_boundary(NAME_LEN_MAX));
    if kept.starts_with('.') {
        kept.replace_range(..1, "_");
    }
    if kept.trim().is_empty() { "file".to_owned() } else { kept }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn names_from_elsewhere_lead_nowhere_else() {
        for (name, here) in [
            ("report 2.pdf", "report 2.pdf"),
            ("Köln.txt", "Köln.txt"),
            ("../../etc/passwd", "_._.._etc_passwd"),
            (".bashrc", "_bashrc"),
            ("..", "_."),
            ("a\u{1b}[31m\n\u{202e}b", "a_[31m__b"),
            ("C:\\x", "C:_x"),
            ("  ", "file"),
            ("", "file"),
        ] {
            assert_eq!(file_name(name), here, "{name:?}");
        }
    }

    proptest! {
        #[test]
        fn any_name_is_one_of_a_file_here(name: String) {
            let here = file_name(&name);
            let path = std::path::Path::new(&here);
            prop_assert_eq!(path.file_name(), Some(path.as_os_str()), "{}", here);
            prop_assert!(here.len() <= NAME_LEN_MAX && !here.starts_with('.') && printable(&here) == here);
            prop_assert_eq!(file_name(&here), here);
        }

        #[test]
        fn an_offer_reads_as_it_was_written(name: String, bytes: u64) {
            let offer = Offer::new(name, bytes);
            prop_assert!(offer.to_json().len() > OFFER_LEN_MAX || Offer::from_json(offer.to_json().as_bytes()) == Some(offer));
        }
    }
}
