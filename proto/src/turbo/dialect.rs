//! Causeway's extensions to plain Turbo Tunnel (kcp-go and smux): client authentication, and service selection for each stream.
//!
//! On each carrier, the client's key follows the session ID, so that the ID alone cannot hijack a session. The key is a bearer
//! secret, like a password over HTTPS, so carriers of this dialect use TLS to a verified server. A client certificate would not
//! pass through proxies that terminate TLS, and those are the proxies that cut connections. A challenge would add a round trip to
//! every carrier, and would only stop an attacker who can already read the session. A server stores only the key's hash,
//! [`ClientId`], which grants no access.
//!
//! A stream starts with a service name, prefixed by a one-byte length. The server responds with one byte before any data.

use std::fmt;
use std::str::FromStr;

use bytes::{Buf, BufMut, BytesMut};
use data_encoding::{BASE64URL_NOPAD, HEXLOWER, HEXLOWER_PERMISSIVE};
use rand::RngCore;
use sha2::{Digest, Sha256};
use zeroize::{Zeroize, ZeroizeOnDrop};

use super::carrier::{SESSION_ID_LEN, SessionId};

/// Length of a [`ClientKey`].
pub const CLIENT_KEY_LEN: usize = 32;
/// Length of the hello that starts a carrier.
pub const HELLO_LEN: usize = SESSION_ID_LEN + CLIENT_KEY_LEN;
/// The service that every node provides: DERP.
pub const DERP: &str = "derp";
/// The HTTP path of WebSocket carriers.
pub const WEBSOCKET_PATH: &str = "/turbo";
/// Longest name of a service.
pub const SERVICE_LEN_MAX: usize = 63;

/// The text is not a valid key. The error never echoes the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid key: expected 64 hex digits")]
pub struct ParseKeyError;

/// The text is not a valid client ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid id: expected 43 letters, digits, `-` and `_`")]
pub struct ParseIdError;

/// The secret that authenticates a client on every carrier. Zeroed on drop; `Debug` is redacted.
#[derive(Clone, Zeroize, ZeroizeOnDrop)]
pub struct ClientKey([u8; CLIENT_KEY_LEN]);

impl ClientKey {
    /// Generates a random key.
    #[must_use]
    pub fn generate() -> Self {
        let mut bytes = [0; CLIENT_KEY_LEN];
        rand::rng().fill_bytes(&mut bytes);
        Self(bytes)
    }

    /// Returns the ID by which servers identify the client.
    #[must_use]
    pub fn id(&self) -> ClientId {
        ClientId(Sha256::digest(self.0).into())
    }

    /// 64 hex digits, for a key file.
    #[must_use]
    pub fn expose_hex(&self) -> String {
        HEXLOWER.encode(&self.0)
    }
}

impl fmt::Debug for ClientKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClientKey(redacted)")
    }
}

impl FromStr for ClientKey {
    type Err = ParseKeyError;

    fn from_str(text: &str) -> Result<Self, ParseKeyError> {
        let (text, mut key) = (text.trim(), Self([0; CLIENT_KEY_LEN]));
        if text.len() != 2 * CLIENT_KEY_LEN {
            return Err(ParseKeyError);
        }
        HEXLOWER_PERMISSIVE.decode_mut(text.as_bytes(), &mut key.0).map_err(|_| ParseKeyError)?;
        Ok(key)
    }
}

/// The hash of a [`ClientKey`], which is not secret. Its text form is URL-safe base64, so that it is not mistaken for a key.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct ClientId([u8; CLIENT_KEY_LEN]);

impl ClientId {
    /// From its bytes.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; CLIENT_KEY_LEN]) -> Self {
        Self(bytes)
    }

    /// Its bytes.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; CLIENT_KEY_LEN] {
        &self.0
    }
}

impl fmt::Display for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&BASE64URL_NOPAD.encode(&self.0))
    }
}

impl fmt::Debug for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for ClientId {
    type Err = ParseIdError;

    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        let bytes = BASE64URL_NOPAD.decode(text.as_bytes()).map_err(|_| ParseIdError)?;
        bytes.try_into().map(Self).map_err(|_| ParseIdError)
    }
}

/// Appends the hello that starts a carrier.
pub fn put_hello(session: &SessionId, key: &ClientKey, out: &mut BytesMut) {
    out.put_slice(session.expose_bytes());
    out.put_slice(&key.0);
}

/// Consumes the hello at the start of a connection. Returns `None` if more bytes are needed.
pub fn take_hello(buf: &mut BytesMut) -> Option<(SessionId, ClientId)> {
    if buf.len() < HELLO_LEN {
        return None;
    }
    let session = SessionId::take(buf)?;
    let key = ClientKey(*buf.first_chunk()?);
    buf.advance(CLIENT_KEY_LEN);
    Some((session, key.id()))
}

/// Whether a service may have this name: letters, digits, `.`, `-` and `_`.
#[must_use]
pub fn is_service(name: &str) -> bool {
    let is_fit = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
    (1..=SERVICE_LEN_MAX).contains(&name.len()) && name.bytes().all(is_fit)
}

/// Returns the bytes that start a stream, or `None` if the service name is invalid.
#[must_use]
pub fn service_request(name: &str) -> Option<Vec<u8>> {
    is_service(name).then(|| [&[name.len() as u8], name.as_bytes()].concat())
}

/// The server's response to a service name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Answer {
    /// The stream is now connected to the service.
    Joined = 0,
    /// No service with this name is available to the client.
    Unknown = 1,
    /// The service is unreachable.
    Unreachable = 2,
}

impl Answer {
    /// From the byte on the wire.
    #[must_use]
    pub const fn from_byte(byte: u8) -> Option<Self> {
        Some(match byte {
            0 => Self::Joined,
            1 => Self::Unknown,
            2 => Self::Unreachable,
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hello_names_session_and_client_and_tells_no_key() {
        let (session, key) = (SessionId::generate(), ClientKey::generate());
        let mut wire = BytesMut::new();
        put_hello(&session, &key, &mut wire);
        assert_eq!((wire.len(), &wire[..SESSION_ID_LEN]), (HELLO_LEN, &session.expose_bytes()[..]));
        assert!(take_hello(&mut wire.clone().split_to(HELLO_LEN - 1)).is_none());
        wire.put_u8(7);
        assert_eq!(take_hello(&mut wire), Some((session, key.id())));
        assert_eq!(wire, &[7][..]);

        assert_eq!(key.id().to_string().parse(), Ok(key.id()));
        let again: ClientKey = format!(" {}\n", key.expose_hex().to_uppercase()).parse().expect("a key");
        assert_eq!((again.id(), format!("{key:?}").as_str()), (key.id(), "ClientKey(redacted)"));
        assert!("x".repeat(64).parse::<ClientKey>().is_err() && "00".parse::<ClientId>().is_err());
    }

    #[test]
    fn services_have_names_that_fit_a_byte_and_a_terminal() {
        assert_eq!(service_request("ssh").as_deref(), Some(&b"\x03ssh"[..]));
        for wrong in ["", "a b", "a\n", "é", &"a".repeat(64)] {
            assert_eq!(service_request(wrong), None, "{wrong:?}");
        }
        for answer in [Answer::Joined, Answer::Unknown, Answer::Unreachable] {
            assert_eq!(Answer::from_byte(answer as u8), Some(answer));
        }
        assert_eq!(Answer::from_byte(3), None);
    }
}
