//! What Causeway says around the layers and stock software does not: who a client is, and what a stream is for.
//!
//! On each carrier the client's key follows the identifier of the session, so that who learns an identifier has no session. The key is a
//! secret that the server sees, as a password over HTTPS: carriers of this dialect are TLS to a server that was verified. A certificate of
//! the client would not pass the proxies that end TLS, and they are who cuts connections. A challenge would cost every carrier a round trip,
//! and keep out only somebody who can read the session anyway. A server keeps the hash, [`ClientId`], which opens nothing.
//!
//! A stream begins with the name of a service behind its length, one byte, and the server answers with one byte before anything else.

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
/// What a carrier begins with.
pub const HELLO_LEN: usize = SESSION_ID_LEN + CLIENT_KEY_LEN;
/// The service that every node has: its DERP door.
pub const DERP: &str = "derp";
/// Where a carrier is asked for that comes as a WebSocket.
pub const WEBSOCKET_PATH: &str = "/turbo";
/// Longest name of a service.
pub const SERVICE_LEN_MAX: usize = 63;

/// The text is no key. Never echoes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid key: expected 64 hex digits")]
pub struct ParseKeyError;

/// The text is no id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid id: expected 43 letters, digits, `-` and `_`")]
pub struct ParseIdError;

/// By which a client is known on every carrier. Zeroed on drop; `Debug` is redacted.
#[derive(Clone, Zeroize, ZeroizeOnDrop)]
pub struct ClientKey([u8; CLIENT_KEY_LEN]);

impl ClientKey {
    /// A fresh one.
    #[must_use]
    pub fn generate() -> Self {
        let mut bytes = [0; CLIENT_KEY_LEN];
        rand::rng().fill_bytes(&mut bytes);
        Self(bytes)
    }

    /// What a server may know it by.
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

/// Hash of a [`ClientKey`]; no secret. As text base64 for URLs, so that nobody takes it for a key.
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

/// Appends what a carrier begins with.
pub fn put_hello(session: &SessionId, key: &ClientKey, out: &mut BytesMut) {
    out.put_slice(session.expose_bytes());
    out.put_slice(&key.0);
}

/// Takes it off the start of a connection; `None` if more bytes are needed.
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

/// What a stream begins with; `None` if no service can have this name.
#[must_use]
pub fn service_request(name: &str) -> Option<Vec<u8>> {
    is_service(name).then(|| [&[name.len() as u8], name.as_bytes()].concat())
}

/// What the server says to the name of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Answer {
    /// From here on the stream is the service's.
    Joined = 0,
    /// There is none of this name for this client.
    Unknown = 1,
    /// It does not answer.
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
