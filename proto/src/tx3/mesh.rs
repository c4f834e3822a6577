//! The handshake that forwards an initiator to the node where its target is registered. It starts a byte stream between the two
//! nodes (`tx3.md` section 5.1).

use std::net::SocketAddr;

use super::digest::{CertDigest, DIGEST_LEN};
use crate::codec::{ADDRESS_LEN, Reader, address_bytes};

/// Length of a [`Call`].
pub const CALL_LEN: usize = DIGEST_LEN + ADDRESS_LEN;

/// An initiator is waiting for a target registered at the receiving node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Call {
    /// The requested target.
    pub target: CertDigest,
    /// The initiator's address.
    pub origin: SocketAddr,
}

impl Call {
    /// Encodes the call.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; CALL_LEN] {
        let mut bytes = [0; CALL_LEN];
        bytes[..DIGEST_LEN].copy_from_slice(self.target.as_bytes());
        bytes[DIGEST_LEN..].copy_from_slice(&address_bytes(Some(self.origin)));
        bytes
    }

    /// Decodes a call. Returns `None` if it lacks the initiator's address.
    #[must_use]
    pub fn from_bytes(bytes: &[u8; CALL_LEN]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let target = CertDigest::from_bytes(reader.array().ok()?);
        Some(Self { target, origin: reader.address().ok()?? })
    }
}

/// The one-byte response. If the initiator is refused or the target does not accept it, the stream closes without a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Answer {
    /// The target accepted; the rest of the stream is spliced to it.
    Joined = 0,
    /// The target is not registered there, or no longer.
    Unknown = 1,
}

impl Answer {
    /// Decodes a response. Returns `None` if it is invalid.
    #[must_use]
    pub const fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            0 => Some(Self::Joined),
            1 => Some(Self::Unknown),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_and_answers_are_read_as_written() {
        for origin in ["192.0.2.1:7", "[2001:db8::1]:65535"] {
            let call = Call { target: CertDigest::of(b"abc"), origin: origin.parse().expect("an address") };
            assert_eq!(Call::from_bytes(&call.to_bytes()), Some(call));
        }
        assert_eq!(Call::from_bytes(&[0; CALL_LEN]), None);
        for answer in [Answer::Joined, Answer::Unknown] {
            assert_eq!(Answer::from_byte(answer as u8), Some(answer));
        }
        assert_eq!(Answer::from_byte(2), None);
    }
}
