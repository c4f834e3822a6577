//! The key of a claim: 32 bytes and a key space.

use std::fmt;
use std::hash::{Hash, Hasher};

use data_encoding::HEXLOWER;

use crate::key::NodePublic;

/// The bytes of a key: a DERP client key, a certificate digest, a session id, padded to 32 bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PresenceKey(pub [u8; 32]);

impl From<NodePublic> for PresenceKey {
    fn from(key: NodePublic) -> Self {
        Self(*key.as_bytes())
    }
}

impl fmt::Debug for PresenceKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&NodePublic::from_bytes(self.0), f)
    }
}

/// The namespace of a key. Equal bytes in different key spaces are unrelated keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
#[repr(u8)]
pub enum KeySpace {
    /// Public keys of DERP clients.
    Derp = 0,
    /// Certificate digests, which address tx3 targets.
    Certificate = 1,
    /// Ids of Turbo Tunnel sessions.
    Session = 2,
    /// QUIC connection ids that quicpipe forwards to.
    ConnectionId = 3,
}

impl KeySpace {
    /// All key spaces, in numeric order.
    pub const ALL: &'static [Self] = &[Self::Derp, Self::Certificate, Self::Session, Self::ConnectionId];

    /// The space numbered `bits`, if there is one.
    #[must_use]
    pub const fn from_bits(bits: u8) -> Option<Self> {
        match bits {
            0 => Some(Self::Derp),
            1 => Some(Self::Certificate),
            2 => Some(Self::Session),
            3 => Some(Self::ConnectionId),
            _ => None,
        }
    }

    /// Returns a human-readable plural name for the keys of this space.
    #[must_use]
    pub const fn keys(self) -> &'static str {
        match self {
            Self::Derp => "DERP clients",
            Self::Certificate => "certificate digests",
            Self::Session => "sessions",
            Self::ConnectionId => "connection ids",
        }
    }
}

/// The key of a claim. Ordered by its bytes first; its hash is that of its bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClaimKey {
    bytes: [u8; 32],
    space: KeySpace,
}

impl ClaimKey {
    /// Creates a key from its parts, as read from a message or from disk.
    #[must_use]
    pub const fn new(space: KeySpace, bytes: [u8; 32]) -> Self {
        Self { bytes, space }
    }

    /// A tx3 target, by the SHA-256 of its certificate.
    #[must_use]
    pub const fn certificate(digest: [u8; 32]) -> Self {
        Self::new(KeySpace::Certificate, digest)
    }

    /// A Turbo Tunnel session.
    #[must_use]
    pub fn session<const N: usize>(id: [u8; N]) -> Self {
        Self::new(KeySpace::Session, padded(id))
    }

    /// A QUIC connection id.
    #[must_use]
    pub fn connection_id<const N: usize>(id: [u8; N]) -> Self {
        Self::new(KeySpace::ConnectionId, padded(id))
    }

    /// Returns the key space.
    #[must_use]
    pub const fn space(&self) -> KeySpace {
        self.space
    }

    /// Returns the key's bytes. Shorter IDs are padded with trailing zeros.
    #[must_use]
    pub const fn bytes(&self) -> &[u8; 32] {
        &self.bytes
    }

    /// Returns the client's public key if this key is in the DERP key space.
    #[must_use]
    pub fn client(&self) -> Option<NodePublic> {
        (self.space == KeySpace::Derp).then(|| NodePublic::from_bytes(self.bytes))
    }
}

fn padded<const N: usize>(id: [u8; N]) -> [u8; 32] {
    const { assert!(N <= 32, "an id has at most 32 bytes") };
    let mut bytes = [0; 32];
    bytes[..N].copy_from_slice(&id);
    bytes
}

impl From<NodePublic> for ClaimKey {
    fn from(client: NodePublic) -> Self {
        Self::new(KeySpace::Derp, *client.as_bytes())
    }
}

impl Hash for ClaimKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.bytes.hash(state);
    }
}

impl fmt::Debug for ClaimKey {
    /// The short form for logs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.client() {
            Some(client) => fmt::Debug::fmt(&client, f),
            None => write!(f, "{:?}[{}]", self.space, HEXLOWER.encode(&self.bytes[..4])),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_bytes_are_another_key_in_each_space() {
        let client = NodePublic::from_bytes([7; 32]);
        let keys = [client.into(), ClaimKey::certificate([7; 32]), ClaimKey::session([7; 32]), ClaimKey::connection_id([7; 32])];
        assert!(keys.is_sorted_by(|a, b| a < b));
        assert_eq!(keys.map(|key| key.space()), KeySpace::ALL);
        assert_eq!(keys.map(|key| key.client()), [Some(client), None, None, None]);
        for key in keys {
            assert_eq!(KeySpace::from_bits(key.space() as u8), Some(key.space()));
            assert_eq!((*key.bytes(), ClaimKey::new(key.space(), [7; 32])), ([7; 32], key));
        }
    }

    #[test]
    fn short_ids_end_in_zeros_and_logs_show_the_short_form() {
        let key = ClaimKey::session([0xab; 8]);
        assert_eq!((key.bytes()[..8].to_vec(), key.bytes()[8..].to_vec()), (vec![0xab; 8], vec![0; 24]));
        assert_eq!(format!("{key:?}"), "Session[abababab]");
        assert_eq!(format!("{:?}", ClaimKey::from(NodePublic::from_bytes([0; 32]))), "");
    }
}
