//! Lenient parsing of typed or pasted keys: quoted, in upper case, next to a name or a comma, with or without a prefix.

use data_encoding::HEXLOWER_PERMISSIVE;

use super::{KEY_LEN, MeshKey, NodePrivate, NodePublic, PRIVATE_PREFIX, PUBLIC_PREFIX, ParseKeyError};

/// The prefixes of Tailscale's other kinds of key.
const OTHER_PREFIXES: [&str; 4] = ["mkey:", "discokey:", "tlpub:", "nlpub:"];

/// The text does not contain exactly one valid key. The error never echoes the text, which may be a misplaced secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TypedKeyError {
    /// A secret was given where a public key is expected.
    #[error("this is a private key, which must be kept secret: expected the public key, `nodekey:` and 64 hex digits")]
    Private,
    /// The key is a different kind of device key.
    #[error("this is a `{0}` key: expected the device's `nodekey:`")]
    OtherKind(&'static str),
    /// Nothing that looks like a key, or more than one.
    #[error("expected one public key, `nodekey:` and 64 hex digits")]
    NoKey,
}

impl NodePublic {
    /// Parses a typed or pasted key, which may be accompanied by a name.
    ///
    /// # Errors
    /// [`TypedKeyError`].
    pub fn from_typed(text: &str) -> Result<Self, TypedKeyError> {
        if contains(text, PRIVATE_PREFIX) {
            return Err(TypedKeyError::Private);
        }
        if let Some(other) = OTHER_PREFIXES.into_iter().find(|prefix| contains(text, prefix)) {
            return Err(TypedKeyError::OtherKind(other));
        }
        let key = only_key(text, PUBLIC_PREFIX).or_else(|| {
            // Try again without separators, for digits that are written in groups or broken over two lines.
            let joined: String = text.split(is_beside).collect();
            only_key(&joined, PUBLIC_PREFIX)
        });
        key.map(Self).ok_or(TypedKeyError::NoKey)
    }
}

impl NodePrivate {
    /// Reads a key from a file that a person may have edited; the prefix must be there.
    ///
    /// # Errors
    /// [`ParseKeyError`].
    pub fn from_typed(text: &str) -> Result<Self, ParseKeyError> {
        if !contains(text, PRIVATE_PREFIX) {
            return Err(ParseKeyError::Prefix(PRIVATE_PREFIX));
        }
        only_key(text, PRIVATE_PREFIX).map(Self::from_bytes).ok_or(ParseKeyError::Hex)
    }
}

impl MeshKey {
    /// Reads a key from a file that a person may have edited.
    ///
    /// # Errors
    /// [`ParseKeyError`].
    pub fn from_typed(text: &str) -> Result<Self, ParseKeyError> {
        match only_key(text, "") {
            Some(key) if key == [0; KEY_LEN] => Err(ParseKeyError::Zero),
            Some(key) => Ok(Self(key)),
            None => Err(ParseKeyError::Hex),
        }
    }
}

/// The one word of a text that is a key, with or without its prefix.
fn only_key(text: &str, prefix: &str) -> Option<[u8; KEY_LEN]> {
    let mut keys = text.split(is_beside).filter_map(|word| {
        let bare =
            word.get(..prefix.len()).filter(|start| start.eq_ignore_ascii_case(prefix)).map_or(word, |_| &word[prefix.len()..]);
        let mut key = [0; KEY_LEN];
        let is_key = bare.len() == 2 * KEY_LEN && HEXLOWER_PERMISSIVE.decode_mut(bare.as_bytes(), &mut key).is_ok();
        is_key.then_some(key)
    });
    keys.next().filter(|_| keys.next().is_none())
}

/// Characters that may surround a key: whitespace (including invisible kinds), quotes, brackets and field separators.
fn is_beside(c: char) -> bool {
    c.is_whitespace()
        || matches!(c, ',' | ';' | '=' | '|' | '"' | '\'' | '`' | '(' | ')' | '[' | ']' | '{' | '}' | '<' | '>')
        || matches!(c, '\u{ab}' | '\u{bb}' | '\u{2018}'..='\u{201f}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' | '\u{ad}')
}

/// Whether `text` contains `prefix`, ignoring case. `prefix` must end with a colon.
fn contains(text: &str, prefix: &str) -> bool {
    let mut candidates = text.match_indices(':').filter_map(|(at, _)| text.get((at + 1).checked_sub(prefix.len())?..=at));
    candidates.any(|candidate| candidate.eq_ignore_ascii_case(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_public_key_is_taken_as_people_type_it() {
        let key = NodePrivate::generate().public();
        let (text, hex) = (key.to_text(), key.to_untyped_hex());
        for typed in [
            text.clone(),
            hex.clone(),
            format!("  {text}\r\n"),
            text.to_uppercase(),
            format!("\"{text}\","),
            format!("\u{201c}{text}\u{201d}"),
            format!("\u{feff}{text}\u{200b}"),
            format!("{text}, Ada's laptop"),
            format!("{text} laptop"),
            format!("laptop;{hex}"),
            format!("nodekey: {hex}"),
            format!("\"PublicKey\": \"{text}\","),
            format!("{}\n{}", &text[..40], &text[40..]),
        ] {
            assert_eq!(NodePublic::from_typed(&typed), Ok(key), "{typed}");
        }
    }

    #[test]
    fn where_more_than_one_thing_can_be_meant_nothing_is_taken() {
        let private = NodePrivate::generate();
        let (key, other) = (private.public().to_text(), NodePrivate::generate().public().to_text());
        let machine = key.replace("nodekey:", "mkey:");
        for (typed, wanted) in [
            (format!("{key} {other}"), TypedKeyError::NoKey),
            (key[..71].to_owned(), TypedKeyError::NoKey),
            (format!("{key}0"), TypedKeyError::NoKey),
            (String::new(), TypedKeyError::NoKey),
            (machine, TypedKeyError::OtherKind("mkey:")),
            (private.expose_text().to_uppercase(), TypedKeyError::Private),
            (format!("{key} {}", private.expose_text()), TypedKeyError::Private),
        ] {
            assert_eq!(NodePublic::from_typed(&typed), Err(wanted), "{typed}");
        }
    }

    #[test]
    fn secrets_are_taken_from_edited_files() {
        let (mesh, private) = (MeshKey::generate(), NodePrivate::generate());
        let hex = mesh.expose_hex();
        for typed in [hex.clone(), format!("\"{}\"\r\n", hex.to_uppercase()), format!("# of the fleet\nkey = {hex}\n")] {
            assert_eq!(MeshKey::from_typed(&typed), Ok(mesh.clone()));
        }
        assert_eq!(MeshKey::from_typed(&format!("{hex}\n{hex}")), Err(ParseKeyError::Hex));
        assert_eq!(MeshKey::from_typed(&"0".repeat(64)), Err(ParseKeyError::Zero));
        let text = private.expose_text();
        let same = |typed: &str| NodePrivate::from_typed(typed).is_ok_and(|key| key.public() == private.public());
        assert!(same(&text) && same(&format!("{{\"PrivateKey\": \"{text}\"}}\n")));
        assert_eq!(NodePrivate::from_typed(&hex).map(|key| key.public()), Err(ParseKeyError::Prefix(PRIVATE_PREFIX)));
    }
}
