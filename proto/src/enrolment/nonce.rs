//! The single-use secret that a machine exchanges for the mesh key.

use std::fmt;
use std::str::FromStr;

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use sha2::{Digest, Sha256};
use zeroize::{Zeroize, ZeroizeOnDrop, Zeroizing};

use crate::key::{KEY_LEN, MeshKey, ParseKeyError};

/// 32 random bytes, in the first-boot data of one machine. Zeroed on drop; `Debug` is redacted.
#[derive(Clone, Zeroize, ZeroizeOnDrop)]
pub struct Nonce([u8; KEY_LEN]);

impl Nonce {
    /// From the 32 bytes on the wire.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; KEY_LEN]) -> Self {
        Self(bytes)
    }

    /// The nonce's bytes. Do not log or store them elsewhere.
    #[must_use]
    pub const fn expose_bytes(&self) -> &[u8; KEY_LEN] {
        &self.0
    }

    /// Reads 64 hex digits from a file that a person may have edited.
    ///
    /// # Errors
    /// [`ParseKeyError`].
    pub fn from_typed(text: &str) -> Result<Self, ParseKeyError> {
        // A nonce has the same text form as a mesh key.
        MeshKey::from_typed(text).map(|typed| Self(*typed.expose_bytes()))
    }

    /// Returns the nonce's public identifier: the first 8 bytes of the SHA-256 of its 64 lower-case hex digits, as Terraform's
    /// `sha256` computes it.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        let digits = Zeroizing::new(HEXLOWER.encode(&self.0));
        let [a, b, c, d, e, f, g, h, ..] = <[u8; 32]>::from(Sha256::digest(digits.as_bytes()));
        Incarnation([a, b, c, d, e, f, g, h])
    }
}

impl fmt::Debug for Nonce {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Nonce(redacted)")
    }
}

/// Distinguishes successive machines with the same name: the first 8 bytes of the hash of a machine's nonce. Text form: 16 hex
/// digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Incarnation(pub [u8; 8]);

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&HEXLOWER.encode(&self.0))
    }
}

/// The text is not a valid incarnation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid incarnation: expected the first 16 hex digits of the nonce's SHA-256")]
pub struct ParseIncarnationError;

impl FromStr for Incarnation {
    type Err = ParseIncarnationError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let bytes = HEXLOWER_PERMISSIVE.decode(text.as_bytes()).map_err(|_| ParseIncarnationError)?;
        bytes.try_into().map(Self).map_err(|_| ParseIncarnationError)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_incarnation_is_what_other_programs_make_of_the_digits() {
        // printf %064d 1 | sha256sum
        let typed = format!(" \"{}1\"\n", "0".repeat(63));
        let incarnation = Nonce::from_typed(&typed).expect("a nonce").incarnation();
        assert_eq!(incarnation.to_string(), "c386d8e8d07342f2");
        assert_eq!("C386D8E8D07342F2".parse(), Ok(incarnation));
        assert_eq!("c386".parse::<Incarnation>(), Err(ParseIncarnationError));
    }
}
