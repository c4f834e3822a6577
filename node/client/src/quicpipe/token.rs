//! Signs the access tokens with which peers register.

use std::fmt;
use std::path::Path;

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use causeway_proto::quicpipe::token::{Claims, SIGNATURE_LEN, issue};
use data_encoding::{BASE64, HEXLOWER, HEXLOWER_PERMISSIVE};
use zeroize::Zeroizing;

use crate::error::ConfigError;
use crate::private_file;

/// Length of a key's secret seed.
const SEED_LEN: usize = 32;

/// An Ed25519 key that signs access tokens. Relays accept them if the public key is in `quicpipe.token_keys`.
pub struct TokenKey(Ed25519KeyPair);

impl fmt::Debug for TokenKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TokenKey").field(&self.public()).finish()
    }
}

impl TokenKey {
    /// Loads the key from a file, or generates and saves one if the file does not exist.
    ///
    /// The file contains 64 hex digits and must be accessible only by its owner.
    ///
    /// # Errors
    ///
    /// Returns [`ConfigError::KeyFile`] if the file is invalid, too permissive, or cannot be read or created.
    pub fn load_or_make(path: &Path) -> Result<Self, ConfigError> {
        let text = private_file::load_or_make(path, || {
            let seed = Zeroizing::new(rand::random::<[u8; SEED_LEN]>());
            Zeroizing::new(HEXLOWER.encode(&*seed) + "\n")
        })?;
        let seed = HEXLOWER_PERMISSIVE.decode(text.trim().as_bytes()).map(Zeroizing::new).ok();
        let pair = seed.and_then(|seed| Ed25519KeyPair::from_seed_unchecked(&seed).ok());
        let why = "invalid key: expected 64 hex digits".to_owned();
        pair.map(Self).ok_or_else(|| ConfigError::KeyFile { path: path.to_owned(), why })
    }

    /// Returns the public key in base64, for `quicpipe.token_keys`.
    #[must_use]
    pub fn public(&self) -> String {
        BASE64.encode(self.0.public_key().as_ref())
    }

    /// Returns a signed token that contains `claims`.
    #[must_use]
    pub fn sign(&self, claims: &Claims) -> String {
        issue(claims, |message| {
            let mut signature = [0; SIGNATURE_LEN];
            signature.copy_from_slice(self.0.sign(message).as_ref());
            signature
        })
    }
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::signature::{ED25519, UnparsedPublicKey};
    use causeway_proto::quicpipe::token::Signed;

    use super::*;

    #[test]
    fn a_token_is_signed_by_the_key_in_the_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("tokens.key");
        let key = TokenKey::load_or_make(&path).expect("made");
        assert_eq!(TokenKey::load_or_make(&path).expect("kept").public(), key.public());
        let token = key.sign(&Claims::new("somebody", 5));
        let signed = Signed::parse(&token).expect("a token");
        let public = UnparsedPublicKey::new(&ED25519, BASE64.decode(key.public().as_bytes()).expect("base64"));
        public.verify(signed.message.as_bytes(), &signed.signature).expect("signed");
        std::fs::write(&path, "abc").expect("written");
        assert!(TokenKey::load_or_make(&path).expect_err("no key").to_string().contains("64 hex digits"));
    }
}
