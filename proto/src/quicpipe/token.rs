//! Who may register: JSON Web Tokens (RFC 7519) signed with Ed25519, so that any program can issue them. Signatures are checked by whoever has
//! the keys.

use data_encoding::BASE64URL_NOPAD;
use serde::{Deserialize, Serialize};

/// Longest token.
pub const TOKEN_LEN_MAX: usize = 4 * 1024;
/// Length of a signature.
pub const SIGNATURE_LEN: usize = 64;

/// What all tokens begin with. Other orders or spaces are read as well.
const HEADER: &str = r#"{"alg":"EdDSA","typ":"JWT"}"#;

/// Who somebody is, and what he may do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Claims {
    /// Who registers. His registrations are his alone.
    pub sub: String,
    /// Peers of one tenant reach each other.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub tenant: String,
    /// Seconds since 1970 at which it all ends.
    pub exp: u64,
    /// Most registrations at a time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_regs: Option<u32>,
    /// Most packets in a second to and from each registration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_pps: Option<u32>,
    /// Most bytes in a second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_bps: Option<u64>,
    /// Other tenants whose peers may send to these.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub peers: Vec<String>,
    /// Most registrations of the tenant at a node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant_regs: Option<u32>,
    /// Most packets in a second to and from all peers of the tenant at a node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant_pps: Option<u64>,
    /// Most bytes in a second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant_bps: Option<u64>,
    /// Whoever knows an id of these peers may send to it, registered or not. For tests.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub open_ingress: bool,
}

impl Claims {
    /// Of somebody without limits of his own.
    #[must_use]
    pub fn new(sub: impl Into<String>, exp: u64) -> Self {
        Self { sub: sub.into(), exp, ..Self::default() }
    }
}

/// A text is no token of this kind. Shows none of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// Not three parts of base64, or too long.
    #[error("invalid token: expected a JSON Web Token")]
    Form,
    /// Signed in another way.
    #[error("the token is not signed with Ed25519 (`alg` must be `EdDSA`)")]
    Algorithm,
    /// A claim is missing or of another type.
    #[error("a token claim is missing or has the wrong type: `sub` and `exp` are required")]
    Claims,
}

/// A token that was read, and not yet checked.
#[derive(Clone, PartialEq, Eq)]
pub struct Signed<'a> {
    /// What was signed.
    pub message: &'a str,
    /// By whoever has the key.
    pub signature: [u8; SIGNATURE_LEN],
    /// True only if the signature is.
    pub claims: Claims,
}

impl std::fmt::Debug for Signed<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Signed").field("claims", &self.claims).finish_non_exhaustive()
    }
}

impl<'a> Signed<'a> {
    /// Reads a token.
    ///
    /// # Errors
    /// [`TokenError`].
    pub fn parse(token: &'a str) -> Result<Self, TokenError> {
        #[derive(Deserialize)]
        struct Header {
            alg: String,
        }
        let (message, signature) = token.rsplit_once('.').filter(|_| token.len() <= TOKEN_LEN_MAX).ok_or(TokenError::Form)?;
        let (header, claims) = message.split_once('.').ok_or(TokenError::Form)?;
        let decode = |part: &str| BASE64URL_NOPAD.decode(part.as_bytes()).map_err(|_| TokenError::Form);
        let header: Header = serde_json::from_slice(&decode(header)?).map_err(|_| TokenError::Form)?;
        if header.alg != "EdDSA" {
            return Err(TokenError::Algorithm);
        }
        let signature = decode(signature)?.try_into().map_err(|_| TokenError::Form)?;
        let claims = serde_json::from_slice(&decode(claims)?).map_err(|_| TokenError::Claims)?;
        Ok(Self { message, signature, claims })
    }
}

/// Writes a token; `sign` signs with Ed25519.
pub fn issue(claims: &Claims, sign: impl FnOnce(&[u8]) -> [u8; SIGNATURE_LEN]) -> String {
    let claims = serde_json::to_vec(claims).unwrap_or_default();
    let message = format!("{}.{}", BASE64URL_NOPAD.encode(HEADER.as_bytes()), BASE64URL_NOPAD.encode(&claims));
    let signature = sign(message.as_bytes());
    format!("{message}.{}", BASE64URL_NOPAD.encode(&signature))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claims() -> Claims {
        Claims { max_regs: Some(3), ..Claims::new("a", 5) }
    }

    #[test]
    fn a_token_is_read_as_written_and_says_what_was_signed() {
        let mut signed = Vec::new();
        let token = issue(&claims(), |message| {
            signed = message.to_vec();
            [7; SIGNATURE_LEN]
        });
        assert!(token.starts_with("eyJhbGciOiJFZERTQSIsInR5cCI6IkpXVCJ9."), "{token}");
        let read = Signed::parse(&token).expect("a token");
        assert_eq!((read.message.as_bytes(), read.signature, read.claims), (&signed[..], [7; SIGNATURE_LEN], claims()));
    }

    #[test]
    fn other_texts_are_refused_with_the_reason() {
        let part = |text: &str| BASE64URL_NOPAD.encode(text.as_bytes());
        let signature = BASE64URL_NOPAD.encode(&[0; SIGNATURE_LEN]);
        for (token, expected) in [
            ("x".to_owned(), TokenError::Form),
            ("a.b.c".to_owned(), TokenError::Form),
            (format!("{}.{}.{signature}", part(r#"{"alg":"none"}"#), part("{}")), TokenError::Algorithm),
            (format!("{}.{}.{signature}", part(HEADER), part("{}")), TokenError::Claims),
            (format!("{}.{}.AA", part(HEADER), part(r#"{"sub":"a","exp":1}"#)), TokenError::Form),
            (format!("{}.{signature}", "a".repeat(TOKEN_LEN_MAX)), TokenError::Form),
        ] {
            assert_eq!(Signed::parse(&token).expect_err(&token), expected);
        }
    }
}
