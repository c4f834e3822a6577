//! Registration tokens: JSON Web Tokens (RFC 7519) signed with Ed25519, so that any program can issue them. The caller verifies
//! the signatures.

use data_encoding::BASE64URL_NOPAD;
use serde::{Deserialize, Serialize};

/// Longest token.
pub const TOKEN_LEN_MAX: usize = 4 * 1024;
/// Length of a signature.
pub const SIGNATURE_LEN: usize = 64;

/// The JOSE header of issued tokens. The parser also accepts other field orders and whitespace.
const HEADER: &str = r#"{"alg":"EdDSA","typ":"JWT"}"#;

/// The identity and limits that a token grants.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Claims {
    /// The subject. No other subject can take over its registrations.
    pub sub: String,
    /// Peers of one tenant reach each other.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub tenant: String,
    /// Expiry time in seconds since the Unix epoch.
    pub exp: u64,
    /// Maximum number of concurrent registrations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_regs: Option<u32>,
    /// Maximum packets per second to and from each registration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_pps: Option<u32>,
    /// Maximum bytes per second to and from each registration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_bps: Option<u64>,
    /// Other tenants whose peers may send to these.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub peers: Vec<String>,
    /// Maximum number of the tenant's registrations per node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant_regs: Option<u32>,
    /// Maximum packets per second to and from all of the tenant's peers at a node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant_pps: Option<u64>,
    /// Maximum bytes per second to and from all of the tenant's peers at a node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant_bps: Option<u64>,
    /// Any sender that knows an ID of these peers may send to it, even without a registration. For tests.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub open_ingress: bool,
}

impl Claims {
    /// Creates claims without individual limits.
    #[must_use]
    pub fn new(sub: impl Into<String>, exp: u64) -> Self {
        Self { sub: sub.into(), exp, ..Self::default() }
    }
}

/// The text is not a valid token. The error never echoes the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// Not three parts of base64, or too long.
    #[error("invalid token: expected a JSON Web Token")]
    Form,
    /// The signature algorithm is not supported.
    #[error("the token is not signed with Ed25519 (`alg` must be `EdDSA`)")]
    Algorithm,
    /// A claim is missing or of another type.
    #[error("a token claim is missing or has the wrong type: `sub` and `exp` are required")]
    Claims,
}

/// A parsed token whose signature has not been verified.
#[derive(Clone, PartialEq, Eq)]
pub struct Signed<'a> {
    /// The signed part of the token.
    pub message: &'a str,
    /// The Ed25519 signature.
    pub signature: [u8; SIGNATURE_LEN],
    /// The claims, which are untrusted until the signature is verified.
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
