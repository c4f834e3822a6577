//! Certificate digests, which identify endpoints, and tokens, with which targets accept initiators. Both are 32 bytes.

use std::fmt;
use std::str::FromStr;

use data_encoding::BASE64URL_NOPAD;
use rand::RngCore;
use sha2::{Digest, Sha256};
use zeroize::{Zeroize, ZeroizeOnDrop};

/// Length of a digest and of a token.
pub const DIGEST_LEN: usize = 32;

/// SHA-256 of a certificate in DER: the end-entity alone, not the chain, not the public key.
///
/// Text form: 43 characters of base64 for URLs, without padding.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CertDigest([u8; DIGEST_LEN]);

impl CertDigest {
    /// Computes the digest of a DER certificate.
    #[must_use]
    pub fn of(certificate: &[u8]) -> Self {
        Self(Sha256::digest(certificate).into())
    }

    /// From the 32 bytes on the wire.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; DIGEST_LEN]) -> Self {
        Self(bytes)
    }

    /// The 32 bytes on the wire.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; DIGEST_LEN] {
        &self.0
    }
}

impl fmt::Display for CertDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&BASE64URL_NOPAD.encode(&self.0))
    }
}

impl fmt::Debug for CertDigest {
    /// Shows the start and end of the text form, as the original tx3 tools do.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = self.to_string();
        write!(f, "{}..{}", &text[..8], &text[text.len() - 8..])
    }
}

/// The text is not a valid digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid digest: expected 43 characters of A-Z, a-z, 0-9, `-` and `_`")]
pub struct ParseDigestError;

impl FromStr for CertDigest {
    type Err = ParseDigestError;

    fn from_str(text: &str) -> Result<Self, ParseDigestError> {
        let bytes = BASE64URL_NOPAD.decode(text.as_bytes()).map_err(|_| ParseDigestError)?;
        bytes.try_into().map(Self).map_err(|_| ParseDigestError)
    }
}

/// The token that a relay sends to a target, and that the target returns to be spliced to the waiting initiator. An eavesdropper
/// could use it to impersonate the target, but only until the initiator sees the wrong certificate.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Zeroize, ZeroizeOnDrop)]
pub struct Token([u8; DIGEST_LEN]);

impl Token {
    /// Generates a random token, as hard to guess as a key.
    #[must_use]
    pub fn generate() -> Self {
        let mut bytes = [0; DIGEST_LEN];
        rand::rng().fill_bytes(&mut bytes);
        Self(bytes)
    }

    /// From the 32 bytes on the wire.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; DIGEST_LEN]) -> Self {
        Self(bytes)
    }

    /// The 32 bytes on the wire.
    #[must_use]
    pub const fn expose_bytes(&self) -> &[u8; DIGEST_LEN] {
        &self.0
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(redacted)")
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_text_is_base64_for_urls_and_shortened_for_logs() {
        let digest = CertDigest::of(b"abc");
        assert_eq!(digest.to_string(), "ungWv48Bz-pBQUDeXa4iI7ADYaOWF3qctBD_YfIAFa0");
        assert_eq!(format!("{digest:?}"), "ungWv48B.._YfIAFa0");
        assert_eq!(format!("{:?}", Token::generate()), "Token(redacted)");
        assert_ne!(Token::generate(), Token::generate());
    }

    #[test]
    fn other_texts_are_refused() {
        let good = CertDigest::of(b"abc").to_string();
        for wrong in ["", "-", &good[1..], &format!("{good}="), &good.replace('-', "+"), &format!("{good}A"), &"é".repeat(22)] {
            assert_eq!(wrong.parse::<CertDigest>(), Err(ParseDigestError), "{wrong}");
        }
    }

    proptest! {
        #[test]
        fn digests_are_read_as_written(bytes: [u8; 32]) {
            let digest = CertDigest::from_bytes(bytes);
            let text = digest.to_string();
            prop_assert_eq!(text.len(), 43);
            prop_assert_eq!(text.parse(), Ok(digest));
        }
    }
}
