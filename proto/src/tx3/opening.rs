//! The first 32 bytes of a connection to a relay, which determine its purpose (`tx3.md` section 3.1).

use super::digest::{CertDigest, DIGEST_LEN, Token};

/// Number of cleartext bytes that start every connection to a relay.
pub const OPENING_LEN: usize = DIGEST_LEN;

/// The meaning of a connection's opening bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Opening {
    /// A digest of the relay: a target is registering. A TLS handshake follows.
    Control,
    /// An initiator is connecting to this target.
    Initiator(CertDigest),
    /// A target is accepting a waiting initiator.
    Claim(Token),
}

impl Opening {
    /// Looks up the bytes in the same order as the original `tx3-relay`: the relay itself, targets, then tokens.
    ///
    /// Returns `None` if they are unknown, in which case the connection is closed without a response.
    #[must_use]
    pub fn of(
        first: [u8; OPENING_LEN],
        is_relay: impl FnOnce(&CertDigest) -> bool,
        is_target: impl FnOnce(&CertDigest) -> bool,
        is_awaited: impl FnOnce(&Token) -> bool,
    ) -> Option<Self> {
        let digest = CertDigest::from_bytes(first);
        if is_relay(&digest) {
            return Some(Self::Control);
        }
        if is_target(&digest) {
            return Some(Self::Initiator(digest));
        }
        let token = Token::from_bytes(first);
        is_awaited(&token).then_some(Self::Claim(token))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_relay_comes_before_targets_and_targets_before_tokens() {
        let of = |first: u8, target: bool, awaited: bool| {
            Opening::of([first; 32], |digest| digest.as_bytes() == &[1; 32], |_| target, |_| awaited)
        };
        assert_eq!(of(1, true, true), Some(Opening::Control));
        assert_eq!(of(2, true, true), Some(Opening::Initiator(CertDigest::from_bytes([2; 32]))));
        assert_eq!(of(2, false, true), Some(Opening::Claim(Token::from_bytes([2; 32]))));
        assert_eq!(of(2, false, false), None);
    }
}
