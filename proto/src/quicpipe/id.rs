//! Connection IDs. A peer derives its IDs from a key and a counter, so the key determines all of them.

use std::fmt;
use std::str::FromStr;

use blake2::Blake2bMac;
use blake2::digest::consts::U12;
use blake2::digest::{FixedOutput, KeyInit, Update};
use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use rand::RngCore;
use sha2::{Digest, Sha256};
use zeroize::{Zeroize, ZeroizeOnDrop};

/// Length of every connection id.
pub const CONNECTION_ID_LEN: usize = 12;
/// Length of a [`RegistrationId`].
pub const REGISTRATION_ID_LEN: usize = 16;
/// Length of generated keys, and the minimum accepted length.
pub const PEER_KEY_LEN: usize = 16;
/// Maximum key length, which is BLAKE2b's limit.
pub const PEER_KEY_LEN_MAX: usize = 64;

/// Set in the first byte of ids that belong to the relay itself.
const RELAY_BIT: u8 = 0x80;

/// Names one side of a QUIC connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId([u8; CONNECTION_ID_LEN]);

impl ConnectionId {
    /// From the bytes on the wire.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; CONNECTION_ID_LEN]) -> Self {
        Self(bytes)
    }

    /// The bytes on the wire.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; CONNECTION_ID_LEN] {
        &self.0
    }

    /// Whether it belongs to a connection with the relay itself, rather than to one between peers.
    #[must_use]
    pub const fn is_for_relay(&self) -> bool {
        self.0[0] & RELAY_BIT != 0
    }
}

impl fmt::Display for ConnectionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&HEXLOWER.encode(&self.0))
    }
}

impl fmt::Debug for ConnectionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A key has an invalid length.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid key of {0} bytes: expected {PEER_KEY_LEN} to {PEER_KEY_LEN_MAX}")]
pub struct KeyLengthError(pub usize);

/// The key from which a peer's connection IDs are derived. Any holder of the key can receive that peer's packets. Zeroed on drop;
/// `Debug` is redacted.
#[derive(Clone, PartialEq, Eq, Zeroize, ZeroizeOnDrop)]
pub struct PeerKey(Vec<u8>);

impl PeerKey {
    /// Generates a random key.
    #[must_use]
    pub fn generate() -> Self {
        let mut bytes = vec![0; PEER_KEY_LEN];
        rand::rng().fill_bytes(&mut bytes);
        Self(bytes)
    }

    /// From the bytes of a registration.
    ///
    /// # Errors
    /// [`KeyLengthError`].
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, KeyLengthError> {
        let is_fit = (PEER_KEY_LEN..=PEER_KEY_LEN_MAX).contains(&bytes.len());
        if is_fit { Ok(Self(bytes.to_vec())) } else { Err(KeyLengthError(bytes.len())) }
    }

    /// The bytes of a registration.
    #[must_use]
    pub fn expose_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Derives the peer's connection id with this counter, which starts at 1.
    #[must_use]
    pub fn id(&self, counter: u32) -> ConnectionId {
        let mut id = self.derive(counter);
        id[0] &= !RELAY_BIT;
        ConnectionId(id)
    }

    /// Derives an ID for a connection to a relay. Such connections use a separate key.
    #[must_use]
    pub fn relay_id(&self, counter: u32) -> ConnectionId {
        let mut id = self.derive(counter);
        id[0] |= RELAY_BIT;
        ConnectionId(id)
    }

    /// Returns the ID that identifies the registration without revealing the key.
    #[must_use]
    pub fn registration(&self) -> RegistrationId {
        let digest: [u8; 32] = Sha256::digest(&self.0).into();
        let mut id = [0; REGISTRATION_ID_LEN];
        id.copy_from_slice(&digest[..REGISTRATION_ID_LEN]);
        RegistrationId(id)
    }

    fn derive(&self, counter: u32) -> [u8; CONNECTION_ID_LEN] {
        // BLAKE2b accepts every valid key length.
        let Ok(mut hash) = Blake2bMac::<U12>::new_from_slice(&self.0) else { unreachable!("a key of {} bytes", self.0.len()) };
        hash.update(&counter.to_be_bytes());
        hash.finalize_fixed().into()
    }
}

impl fmt::Debug for PeerKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PeerKey(redacted)")
    }
}

/// Identifies a registration: half of the hash of its key. Text form: 32 hex digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RegistrationId([u8; REGISTRATION_ID_LEN]);

impl RegistrationId {
    /// From its bytes.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; REGISTRATION_ID_LEN]) -> Self {
        Self(bytes)
    }

    /// Its bytes.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; REGISTRATION_ID_LEN] {
        &self.0
    }
}

impl fmt::Display for RegistrationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&HEXLOWER.encode(&self.0))
    }
}

impl fmt::Debug for RegistrationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The text is not a valid registration ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid registration id: expected 32 hex digits")]
pub struct ParseRegistrationError;

impl FromStr for RegistrationId {
    type Err = ParseRegistrationError;

    fn from_str(text: &str) -> Result<Self, ParseRegistrationError> {
        let bytes = HEXLOWER_PERMISSIVE.decode(text.trim().as_bytes()).map_err(|_| ParseRegistrationError)?;
        bytes.try_into().map(Self).map_err(|_| ParseRegistrationError)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected ids come from the published Go programs and Python's `hashlib`.
    #[test]
    fn ids_are_those_that_stock_programs_make() {
        let counted = PeerKey::from_bytes(&(0..16).collect::<Vec<u8>>()).expect("a key");
        let ones = PeerKey::from_bytes(&[0xff; 16]).expect("a key");
        for (key, counter, peer, relay) in [
            (&counted, 1, "2b5c2c4c9385fb1b29934723", "ab5c2c4c9385fb1b29934723"),
            (&counted, 2, "448d3e851ea76b693aaa05aa", "c48d3e851ea76b693aaa05aa"),
            (&counted, 3, "7b57d0e9aeecda0c1a110265", "fb57d0e9aeecda0c1a110265"),
            (&counted, 10, "2027e40b9a880fba70d9e988", "a027e40b9a880fba70d9e988"),
            (&counted, u32::MAX, "5b0579b6f85c73c84f715623", "db0579b6f85c73c84f715623"),
            (&ones, 1, "25b53d472c8b9d4356ad9edd", "a5b53d472c8b9d4356ad9edd"),
            (&ones, 2, "33e3edbc8827eda6d7139e70", "b3e3edbc8827eda6d7139e70"),
        ] {
            assert_eq!((key.id(counter).to_string().as_str(), key.relay_id(counter).to_string().as_str()), (peer, relay));
            assert!(!key.id(counter).is_for_relay() && key.relay_id(counter).is_for_relay());
        }
    }

    #[test]
    fn keys_have_a_length_and_are_not_shown() {
        for len in [0, 15, 65] {
            assert_eq!(PeerKey::from_bytes(&vec![1; len]), Err(KeyLengthError(len)));
        }
        let long = PeerKey::from_bytes(&[1; 64]).expect("a key");
        assert_ne!(long.id(1), long.id(2));
        assert_eq!(format!("{long:?}"), "PeerKey(redacted)");
        let registration = PeerKey::generate().registration();
        assert_eq!(registration.to_string().to_uppercase().parse(), Ok(registration));
        assert_eq!("12".parse::<RegistrationId>(), Err(ParseRegistrationError));
    }
}
