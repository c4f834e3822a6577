//! The shortened forms of a client's key that users copy from tables, logs and spans.

use causeway_proto::key::{KEY_LEN, NodePublic};
use causeway_proto::network::key_prefix;
use data_encoding::BASE64;

/// Logs show the first 30 bits of a key, in base64. Those bits determine this many hex digits.
const LOGGED_DIGITS: usize = 7;

/// The start of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ShortKey {
    digits: String,
    /// The key as logs and spans show it, if it was typed in that form. It determines two more bits than `digits`.
    logged: Option<String>,
}

impl ShortKey {
    /// Parses the first hex digits of a key, or the form of [`Self::from_log`].
    pub(crate) fn parse(text: &str) -> Option<Self> {
        Self::from_log(text).or_else(|| Some(Self { digits: key_prefix(text)?, logged: None }))
    }

    /// Parses five characters of base64 in brackets, such as `[prHpR]`.
    pub(crate) fn from_log(text: &str) -> Option<Self> {
        let start = text.strip_prefix('[')?.strip_suffix(']').filter(|start| start.len() == 5)?;
        let bytes: [u8; KEY_LEN] = BASE64.decode(format!("{start:A<43}=").as_bytes()).ok()?.try_into().ok()?;
        let mut digits = NodePublic::from_bytes(bytes).to_untyped_hex();
        digits.truncate(LOGGED_DIGITS);
        Some(Self { digits, logged: Some(text.to_owned()) })
    }

    /// The search text that finds every match, and possibly more.
    pub(crate) fn search(&self) -> String {
        format!("nodekey:{}", self.digits)
    }

    pub(crate) fn matches(&self, key: &NodePublic) -> bool {
        key.to_untyped_hex().starts_with(&self.digits) && self.logged.as_ref().is_none_or(|logged| *logged == key.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn a_logged_key_matches_the_keys_that_are_logged_alike(bytes: [u8; KEY_LEN]) {
            let key = NodePublic::from_bytes(bytes);
            let short = ShortKey::parse(&key.to_string()).expect("a logged key");
            proptest::prop_assert!(key.to_text().starts_with(&short.search()));
            let with_flipped_bit = |bit: usize| {
                let mut bytes = bytes;
                bytes[bit / 8] ^= 0x80 >> (bit % 8);
                NodePublic::from_bytes(bytes)
            };
            proptest::prop_assert!(short.matches(&key) && short.matches(&with_flipped_bit(30)));
            proptest::prop_assert!(!short.matches(&with_flipped_bit(29)));
        }
    }

    #[test]
    fn other_text_is_not_a_short_key() {
        for text in ["prHpR", "[prHp]", "[prHpRx]", "[pr pR]", "[prHp=]", "[éé1]", "[]"] {
            assert_eq!(ShortKey::parse(text), None, "{text}");
        }
    }
}
