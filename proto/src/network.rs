//! Networks that share a fleet, and the names of their machines (`networks.md`).

use sha2::{Digest, Sha256};

use crate::key::KEY_LEN;
use crate::text::one_line;

/// The name of the network that `[admission]` itself defines.
pub const DEFAULT_NETWORK: &str = "default";

/// The longest machine or user name in bytes. Longer ones are truncated.
pub const NAME_LEN_MAX: usize = 255;

const KEY_PREFIX: &str = "nodekey:";

/// Identifies a network on mesh links. It is derived from the name, so nodes agree on it without coordination.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NetworkId(pub u32);

impl NetworkId {
    /// The default network, which is also that of every client of an older release.
    pub const DEFAULT: Self = Self(0);

    /// The ID of the network called `name`.
    #[must_use]
    pub fn of(name: &str) -> Self {
        if name == DEFAULT_NETWORK {
            return Self::DEFAULT;
        }
        let [a, b, c, d, ..]: [u8; 32] = Sha256::digest(name).into();
        Self(u32::from_be_bytes([a, b, c, d]).max(1))
    }
}

/// Turns an untrusted name into one bounded line, with control characters escaped.
#[must_use]
pub fn clean_name(name: &str) -> String {
    let name = name.trim();
    let mut clean = one_line(&name[..name.floor_char_boundary(NAME_LEN_MAX)]);
    clean.truncate(clean.floor_char_boundary(NAME_LEN_MAX));
    clean
}

/// The machine name and the user on a line of a key list; either may be empty.
///
/// They are the first two fields beside the key, or else those of the comment.
#[must_use]
pub fn names_in_line(line: &str) -> [&str; 2] {
    let (entry, comment) = line.split_once('#').unwrap_or((line, ""));
    let mut names = beside_key(entry).into_iter().flat_map(fields).peekable();
    let mut comments = fields(comment);
    let names: &mut dyn Iterator<Item = &str> = if names.peek().is_some() { &mut names } else { &mut comments };
    [(); 2].map(|()| names.next().unwrap_or_default())
}

/// Whether `text` is probably a key or a part of one. It may then be a secret, and must not be shown as a name.
#[must_use]
pub fn resembles_key(text: &str) -> bool {
    text.to_ascii_lowercase().contains("key:") || hex_run(text, KEY_LEN).is_some()
}

/// The hex digits of a shortened node key, such as `nodekey:0a1b2c3d…` or `0a1b2c3d`, in lower case.
///
/// Half a key or more is rejected, because it may be a mistyped secret.
#[doc(hidden)]
#[must_use]
pub fn key_prefix(text: &str) -> Option<String> {
    let text = text.trim().trim_end_matches(['…', '.']).to_ascii_lowercase();
    let digits = text.strip_prefix("nodekey:").unwrap_or(&text);
    ((6..KEY_LEN).contains(&digits.len()) && digits.bytes().all(|byte| byte.is_ascii_hexdigit())).then(|| digits.to_owned())
}

/// The text before and after the first key in `entry`.
pub(crate) fn beside_key(entry: &str) -> [&str; 2] {
    hex_run(entry, 2 * KEY_LEN).map_or(["", ""], |start| {
        let before = &entry[..start];
        let prefix = before.len().saturating_sub(KEY_PREFIX.len());
        let has_prefix = before.get(prefix..).is_some_and(|end| end.eq_ignore_ascii_case(KEY_PREFIX));
        let after = &entry[start + 2 * KEY_LEN..];
        // In `KEY=NAME`, the sign is a separator.
        let after = after.trim_start_matches(is_quote).strip_prefix('=').unwrap_or(after);
        [if has_prefix { &before[..prefix] } else { before }, after]
    })
}

fn fields(text: &str) -> impl Iterator<Item = &str> {
    text.split([',', ';', '\t', '|']).filter_map(as_name)
}

const fn is_quote(c: char) -> bool {
    matches!(c, '"' | '\'' | '\u{2018}'..='\u{201f}')
}

/// A field without its padding, if it can be a name. An `=` directly before the name is a part of it.
pub(crate) fn as_name(field: &str) -> Option<&str> {
    let is_padding = |c: char| c.is_whitespace() || is_quote(c) || matches!(c, '=' | ':');
    let padding = field[..field.find(|c| !is_padding(c))?].trim_end_matches('=');
    let name = field[padding.len()..].trim_end_matches(is_padding);
    let has_letter = name.contains(|c: char| c.is_alphanumeric() || c == char::REPLACEMENT_CHARACTER);
    // `PublicKey` labels a key that was pasted from `tailscale status --json`.
    (has_letter && name != "PublicKey" && !resembles_key(name)).then_some(name)
}

/// Where the first run of at least `len` hex digits starts.
pub(crate) fn hex_run(text: &str, len: usize) -> Option<usize> {
    let mut run = 0;
    let end = text.bytes().position(|byte| {
        run = if byte.is_ascii_hexdigit() { run + 1 } else { 0 };
        run == len
    });
    end.map(|end| end + 1 - len)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn ids_never_change() {
        assert_eq!(NetworkId::of("default"), NetworkId(0));
        assert_eq!(NetworkId::of("abc"), NetworkId(0xba78_16bf));
    }

    #[test]
    fn names_are_read_as_people_write_them() {
        let hex = "0a".repeat(32);
        for (line, names) in [
            ("nodekey:HEX", ["", ""]),
            ("nodekey:HEX laptop", ["laptop", ""]),
            ("nodekey:HEX Ann's laptop, ann@example.com # bought in May", ["Ann's laptop", "ann@example.com"]),
            ("nodekey:HEX # laptop, ann", ["laptop", "ann"]),
            ("nodekey:HEX =1+1,\"=SUM(A1)\"", ["=1+1", "=SUM(A1)"]),
            ("=laptop=nodekey:HEX=ann", ["=laptop", "ann"]),
            ("nodekey:HEX = laptop", ["laptop", ""]),
            ("laptop;NODEKEY:HEX;ann", ["laptop", "ann"]),
            ("HEX\tlaptop\tann\tmore", ["laptop", "ann"]),
            ("\u{201c}Küche\u{201d} = \"nodekey:HEX\",", ["Küche", ""]),
            ("\"PublicKey\": \"nodekey:HEX\",", ["", ""]),
            ("[nodekey:HEX] # privkey:HEX", ["", ""]),
        ] {
            assert_eq!(names_in_line(&line.replace("HEX", &hex)), names, "{line}");
        }
    }

    #[test]
    fn a_name_cannot_control_a_terminal_or_forge_a_row() {
        assert_eq!(clean_name(" a\u{1b}[2J\nb\t\u{202e}c\r\n"), "a\\u{1b}[2J\\nb\\t\\u{202e}c");
        assert_eq!(clean_name(&"é".repeat(1_000)).len(), 254);
    }

    proptest! {
        #[test]
        fn a_shortened_key_reads_back(kind in "(nodekey:|privkey:)?", digits in "[0-9a-fA-F]{0,64}", end in "(…|[.]{3})?") {
            let expected = (kind != "privkey:" && (6..32).contains(&digits.len())).then(|| digits.to_lowercase());
            prop_assert_eq!(key_prefix(&format!("{kind}{digits}{end}")), expected);
        }

        #[test]
        fn a_written_name_reads_back(name in "[g-z][a-z0-9 .-]{0,20}[g-z]", user in "[g-z][a-z@.]{0,20}", separator in "[,;\t] ?") {
            let line = format!("nodekey:{} {name}{separator}{user}", "5c".repeat(32));
            prop_assert_eq!(names_in_line(&line), [name.as_str(), user.as_str()]);
        }

        #[test]
        fn any_line_gives_clean_names(before in "(?s).{0,300}", after in "(?s).{0,300}") {
            crate::testing::fuzz::key_list_names(format!("{before}{}{after}", "5c".repeat(32)).as_bytes());
        }
    }
}
